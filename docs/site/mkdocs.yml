# The manual as a site with search. docs/README.md has the command, and its lists are the navigation.
site_name: Posthouse
docs_dir: ..
site_dir: ../../target/manual
exclude_docs: |
  /site/*
  !/site/*.css
  !/site/*.js
hooks: [hooks.py]

strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  # Otherwise each page loads fonts from Google.
  font: false
  logo: site/icon.svg
  favicon: site/icon.svg
  features: [content.code.copy, navigation.footer, search.highlight]
  palette: { primary: white }
extra_css: [site/manual.css]
extra:
  polyfills: [site/search-source.js, site/iframe-worker.js]

plugins:
  - search:
      # Not the dot and the underscore: 5.7.54 and keep_failed_hours are words.
      separator: '[\s\-,:=/()\[\]"]+'
      pipeline: [trimmer, stopWordFilter]
      # By default, one word in a heading outweighs a whole error message in the text.
      fields: { title: { boost: 4.0 } }
  - offline

markdown_extensions:
  - pymdownx.escapeall
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
