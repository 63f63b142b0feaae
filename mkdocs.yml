# The manual's website, which `make docs` builds with Zensical. Add each new page to `nav` and to docs/index.md or
# docs/reference/index.md.
site_name: swarmpy
site_description: A Swarm-style cluster orchestrator
docs_dir: build/manual  # docs/, and under project/ the files that it links to: see scripts/docs/site.py
site_dir: build/site

nav:
  - Home: index.md
  - Guide:
      - Start:
          - guide/tutorial.md
          - guide/concepts.md
          - guide/web-app.md
          - guide/three-servers.md
      - Move in:
          - guide/from-compose.md
          - guide/whole-server.md
      - Ship:
          - guide/deploying.md
          - guide/rolling-back.md
          - guide/domains.md
          - guide/secrets.md
          - guide/data.md
          - guide/backups.md
          - guide/updating.md
      - Run:
          - guide/logs-and-alerts.md
          - guide/team.md
          - guide/ci.md
          - guide/maintenance.md
          - guide/production.md
      - Recover:
          - guide/troubleshooting.md
          - guide/lost-node.md
          - guide/lost-swarm.md
  - Reference:
      - reference/index.md
      - Swarm:
          - reference/install.md
          - reference/node.md
          - reference/firewall.md
          - reference/managers.md
          - reference/outages.md
          - reference/upgrading.md
          - reference/backups.md
          - reference/restores.md
          - reference/recovery.md
          - reference/provider-snapshots.md
          - reference/moving.md
          - reference/operations.md
          - reference/alerts.md
          - reference/email-alerts.md
          - reference/background-work.md
          - reference/dashboard.md
          - reference/troubleshooting.md
      - Access:
          - reference/users.md
          - reference/user-port.md
          - reference/deployers.md
          - reference/data-protection.md
          - reference/sso.md
          - reference/audit.md
          - reference/security.md
      - Services:
          - reference/stack-files.md
          - reference/project-files.md
          - reference/unsaved-files.md
          - reference/compose.md
          - reference/tasks.md
          - reference/deploy-results.md
          - reference/health-checks.md
          - reference/canaries.md
          - reference/autoscaling.md
          - reference/history.md
          - reference/modes.md
          - reference/placement.md
          - reference/logs.md
          - reference/monitoring.md
      - Networking:
          - reference/ports.md
          - reference/https.md
          - reference/route-options.md
          - reference/networks.md
          - reference/mesh.md
      - Storage and images:
          - reference/volumes.md
          - reference/moving-volumes.md
          - reference/databases.md
          - reference/secrets.md
          - reference/images.md
          - reference/building.md
          - reference/swarm-images.md
      - Tools:
          - reference/cli.md
          - reference/remote-access.md
          - reference/cluster-access.md
          - reference/containers.md
          - reference/docker-api.md
          - reference/client.md
      - Lists and figures:
          - reference/glossary.md
          - reference/commands.md
          - reference/node-toml.md
          - reference/stack-keys.md
          - reference/client-api.md
          - reference/limits.md
          - figures.md
          - comparison.md
  - Project:
      - project/CHANGELOG.md
      - project/SECURITY.md
      - project/tests/GUARANTEES.md
      - Contributing:
          - project/CONTRIBUTING.md
          - contributing/decisions.md
          - contributing/recipes.md
          - contributing/testing.md
          - contributing/scenarios.md
          - contributing/measuring.md
          - contributing/documentation.md
          - contributing/releasing.md
      - Manager design: project/manager/DESIGN.md
      - Raft design: project/manager/raft/DESIGN.md
      - Access control design: project/manager/access/DESIGN.md
      - Audit log design: project/manager/access/audit/DESIGN.md
      - Client deploy design: project/swarmpy/deploy/DESIGN.md
      - Client build design: project/swarmpy/shipping/DESIGN.md
      - Gateway design: project/swarmpy/gateway/DESIGN.md
      - Worker design: project/worker/DESIGN.md
      - Load balancer design: project/worker/dataplane/proxy/DESIGN.md
      - Routes design: project/worker/edge/DESIGN.md
      - Dashboard design: project/swarmpy/dashboard/DESIGN.md

theme:
  font: false  # system fonts: the site loads nothing from other hosts
  features:
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: lucide/sun, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: lucide/moon, name: Switch to light mode}

extra_css:
  - assets/site.css

# Only syntax that GitHub also renders, with GitHub's heading anchors.
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.quotes: {callouts: true}  # `> [!WARNING]`
  - pymdownx.superfences
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}
