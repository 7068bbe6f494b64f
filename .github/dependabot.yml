# Proposes updates each week. A version must be a week old: most broken or malicious releases are withdrawn by then.
version: 2

updates:
  # Together, because the fuzz targets take the workspace's versions through node/smtp.
  - package-ecosystem: cargo
    directories: [/, /tests/fuzz]
    schedule:
      interval: weekly
    cooldown:
      default-days: 7
    # Also the crates that only Cargo.lock names.
    allow:
      - dependency-type: all
    # A major version gets a pull request of its own, so that it holds up no other update.
    groups:
      crates:
        update-types: [minor, patch]
    ignore:
      # The move to 0.10 is a decision of its own: docs/internals/decisions.md, 0001.
      - dependency-name: openraft*
        versions: [">= 0.10.0"]

  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: weekly
    cooldown:
      default-days: 7
    groups:
      actions:
        patterns: ["*"]

  - package-ecosystem: pip
    directory: /docs/site
    schedule:
      interval: weekly
    cooldown:
      default-days: 7
    groups:
      manual:
        patterns: ["*"]
