# The settings of the manual's site, for Zensical. `python3 docs` builds it. Paths begin at the repository's root.
site_name: lanyinglog
docs_dir: pages
use_directory_urls: false
extra_css: [docs/site/manual.css]
extra:
  generator: false
theme:
  font: false # the site loads nothing from other hosts
  features: [navigation.tabs, navigation.sections, navigation.footer, navigation.top, search.highlight, content.code.copy]
  palette:
    - { media: "(prefers-color-scheme: light)", scheme: default }
    - { media: "(prefers-color-scheme: dark)", scheme: slate }
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } } # the anchors of GitHub
plugins:
  - search
# Messages of released programs name these pages, which only refer to others.
not_in_nav: |
  docs/security.md
  docs/settings.md
nav:
  - Home: README.md
  - Contents: docs/README.md
  - Start:
      - docs/installing.md
      - docs/tutorial.md
      - docs/concepts.md
      - docs/guarantees.md
      - docs/examples/README.md
      - docs/comparison.md
      - docs/faq.md
  - Build:
      - Messaging:
          - docs/history.md
          - docs/consumer-groups.md
          - docs/failing-jobs.md
          - docs/dead-letters.md
          - docs/message-fate.md
          - docs/delayed-messages.md
          - docs/tables.md
          - docs/conditions.md
          - docs/outbox.md
          - docs/webhooks.md
      - Chat:
          - docs/rooms.md
          - docs/presence.md
      - Push:
          - docs/notifications.md
          - docs/browsers-and-phones.md
          - docs/mobile-apps.md
          - docs/rich-notifications.md
          - docs/broadcasts.md
          - docs/console.md
          - docs/providers.md
          - docs/android-makers.md
          - docs/importing-devices.md
      - Clients:
          - docs/javascript-client.md
          - docs/react.md
          - docs/java-client.md
          - docs/any-backend.md
          - docs/mqtt.md
          - docs/tokens.md
          - docs/slow-links.md
  - Python:
      - docs/python-client.md
      - docs/web-frameworks.md
      - docs/testing.md
      - docs/production.md
  - Operate:
      - Deploying:
          - docs/deployment.md
          - docs/tls.md
          - docs/permissions.md
          - docs/reverse-proxy.md
          - docs/pusher.md
          - docs/sizing.md
      - Watching:
          - docs/dashboard.md
          - docs/monitoring.md
          - docs/doctor.md
          - docs/audit.md
      - Maintaining:
          - docs/maintenance.md
          - docs/retention.md
          - docs/backup.md
          - docs/archive.md
          - docs/erasure.md
          - docs/upgrading.md
          - docs/older-releases.md
      - Growing:
          - docs/membership.md
          - docs/zones.md
          - docs/edges.md
          - docs/logs.md
      - Recovering:
          - docs/operations.md
          - docs/disk.md
          - docs/load.md
  - Reference:
      - Python:
          - docs/reference/python.md
          - docs/reference/python/client.md
          - docs/reference/python/publishing.md
          - docs/reference/python/reading.md
          - docs/reference/python/groups.md
          - docs/reference/python/tables.md
          - docs/reference/python/rooms.md
          - docs/reference/python/push.md
          - docs/reference/python/logins.md
          - docs/reference/python/outbox.md
          - docs/reference/python/testing.md
          - docs/reference/python/errors.md
      - Commands and HTTP:
          - docs/cli.md
          - docs/reference/commands.md
          - docs/http-api.md
          - docs/reference/http-routes.md
      - Details:
          - docs/reference/guarantees.md
          - docs/reference/notifications.md
          - docs/reference/broadcasts.md
          - docs/reference/providers.md
          - docs/reference/push-http.md
          - docs/reference/consumer-groups.md
          - docs/reference/message-states.md
          - docs/reference/conditions.md
          - docs/reference/outbox.md
          - docs/reference/webhooks.md
          - docs/reference/chat.md
          - docs/reference/react.md
          - docs/reference/clients.md
          - docs/reference/payload-types.md
          - docs/reference/tokens.md
          - docs/reference/mqtt.md
          - docs/reference/testing.md
          - docs/reference/retention.md
      - Clusters:
          - docs/configuration.md
          - docs/limits.md
          - docs/shared-limits.md
          - docs/log-events.md
          - docs/performance.md
          - docs/performance/results.md
          - CHANGELOG.md
  - Internals:
      - Design:
          - docs/internals/architecture.md
          - docs/internals/raft.md
          - docs/protocol.md
          - docs/storage.md
          - docs/internals/topic-index.md
          - docs/internals/conditions.md
          - docs/internals/rooms.md
          - docs/internals/presence.md
          - docs/internals/push.md
          - docs/internals/mqtt.md
          - docs/internals/edges.md
          - docs/internals/fast-paths.md
      - Verification:
          - docs/internals/simulation.md
          - docs/internals/fault-injection.md
          - docs/internals/checks.md
          - docs/internals/client-suite.md
          - docs/internals/provider-tests.md
      - Development:
          - CONTRIBUTING.md
          - docs/internals/releasing.md
          - SECURITY.md
          - tests/README.md
          - tests/compatibility/README.md
          - jepsen-style/README.md
          - benchmarks/README.md
