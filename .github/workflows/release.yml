# docs/internals/releasing.md has the settings that this workflow needs.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

# Each run replaces the apt repository.
concurrency: release

defaults:
  run:
    shell: bash

env:
  TAG: ${{ github.ref_name }}

jobs:
  # Runs the build scripts of crates, and so has neither the key nor a right to publish.
  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false

      # On Debian 12, because the programs need the glibc of their build or a newer glibc.
      - name: Build packages and archive
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
        run: |
          : "${DEBEMAIL:?set this variable of the repository}"
          rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          docker run --rm --volume "$PWD:/posthouse" --workdir /posthouse --env DEBFULLNAME --env DEBEMAIL \
            "rust:$rust-bookworm" \
            sh -c "git config --global safe.directory /posthouse && deploy/release.sh --only build $TAG"

      - name: Build the image, and start both programs
        env:
          ARCH: ${{ matrix.arch }}
        run: |
          docker build --tag "posthouse:$ARCH" --file deploy/Containerfile \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "target/releases/$TAG"
          for program in posthouse posthousectl; do
            docker run --rm --entrypoint "$program" "posthouse:$ARCH" --version | grep -F "${TAG#v} (${GITHUB_SHA:0:12})"
          done
          docker save --output "image-$ARCH.tar" "posthouse:$ARCH"

      - uses: actions/upload-artifact@v7
        with:
          name: files-${{ matrix.arch }}
          path: target/releases/${{ env.TAG }}
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.arch }}
          path: image-*.tar

  manual:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - name: Build the manual of the highest version
        run: |
          git switch --detach "$(git tag --sort=version:refname | grep -xE 'v[0-9]+\.[0-9]+\.[0-9]+' | tail -n 1)"
          python3 -m venv target/venv
          target/venv/bin/pip install --requirement docs/site/requirements.txt
          target/venv/bin/python3 docs/site/build.py target/manual
      - uses: actions/upload-artifact@v7
        with:
          name: manual
          path: target/manual

  advisories:
    uses: ./.github/workflows/advisories.yml

  publish:
    needs: [build, manual, advisories]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment: release
    permissions:
      contents: write
      packages: write
      pages: read
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: files-*
          path: target/releases/${{ env.TAG }}
          merge-multiple: true
      - uses: actions/download-artifact@v8
        with:
          pattern: image-*
          merge-multiple: true
      - uses: actions/download-artifact@v8
        with:
          name: manual
          path: target/site

      - name: Fetch the earlier releases that are signed
        run: |
          tags=$(gh api --paginate "repos/$GITHUB_REPOSITORY/releases" \
            --jq '.[] | select((.draft | not) and any(.assets[]; .name == "SHA256SUMS.asc")) | .tag_name')
          for tag in $tags; do
            [ "$tag" != "$TAG" ] || { echo "error  $TAG is published already" >&2; exit 1; }
            gh release download "$tag" --dir "target/releases/$tag" \
              --pattern 'SHA256SUMS*' --pattern 'posthouse_*.deb' --pattern 'posthousectl_*.deb'
          done

      - name: Pack the chart
        run: |
          sed -i "s,^image: .*,image: ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}," deploy/helm/values.yaml
          helm package deploy/helm --destination "target/releases/$TAG"

      - name: Sign, and make the apt repository
        env:
          KEY: ${{ secrets.RELEASE_KEY }}
          POSTHOUSE_KEY_PASSPHRASE: ${{ secrets.RELEASE_KEY_PASSPHRASE }}
        run: |
          deploy/release.sh --only sign --key <(printenv KEY) "$TAG"
          cp -r target/releases/apt target/site/apt

      - uses: actions/upload-pages-artifact@v5
        with:
          name: site-${{ github.run_attempt }}
          path: target/site

      - name: Publish the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "image-$arch.tar"
            docker tag "posthouse:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"

      - name: Publish the release
        run: |
          site=$(gh api "repos/$GITHUB_REPOSITORY/pages" --jq .html_url)
          key=target/releases/apt/posthouse.asc
          {
            echo "- Manual: $site"
            echo "- apt repository: \`${site%/}/apt\`"
            echo "- Key: \`$(gpg --show-keys --with-colons "$key" | awk -F: '$1 == "fpr" && !seen++ { print $10 }')\`"
            echo "- Image: \`ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}\`"
            awk -v version="${TAG#v}" '/^## / { inside = $2 == version; next } inside' CHANGELOG.md |
              sed "s,](docs/,]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$TAG/docs/,g"
          } >target/notes.md
          gh release create "$TAG" --verify-tag --title "Posthouse ${TAG#v}" --notes-file target/notes.md \
            "target/releases/$TAG"/* "$key"
    outputs:
      site: site-${{ github.run_attempt }}

  site:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v5
        with:
          artifact_name: ${{ needs.publish.outputs.site }}
