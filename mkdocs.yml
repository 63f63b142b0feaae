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
          - guide/failover.md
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
          - reference/issues.md
          - reference/node-toml.md
          - reference/stack-keys.md
          - reference/client-api.md
          - reference/limits.md
          - older-releases.md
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
      - Design:
          - Data: project/swarmpy/model/storage/DESIGN.md
          - The manager:
              - Overview: project/manager/DESIGN.md
              - The store: project/manager/store/DESIGN.md
              - Raft: project/manager/raft/DESIGN.md
              - Leadership: project/manager/leadership/DESIGN.md
              - Membership: project/manager/membership/DESIGN.md
              - The API: project/manager/api/DESIGN.md
              - Access control: project/manager/access/DESIGN.md
              - The audit log: project/manager/access/audit/DESIGN.md
              - Services: project/manager/orchestrator/DESIGN.md
              - Rollouts: project/manager/orchestrator/DESIGN-rollouts.md
              - Stack deploys: project/manager/deploys/DESIGN.md
              - Networks: project/manager/allocator/DESIGN.md
              - Sessions with nodes: project/manager/dispatcher/DESIGN.md
              - Volumes: project/manager/volumes/DESIGN.md
              - Volume transfers: project/manager/volumes/transfers/DESIGN.md
              - Backups: project/manager/backups/DESIGN.md
              - Recovery: project/manager/recovery/DESIGN.md
              - Swarm images: project/manager/images/DESIGN.md
              - Routes and their certificates: project/manager/certificates/DESIGN.md
              - Keys: project/manager/ca/DESIGN.md
              - The mesh: project/manager/mesh/DESIGN.md
              - Operations: project/manager/operations/DESIGN.md
              - Stats: project/manager/stats/DESIGN.md
              - Events, issues and alerts: project/manager/alerts/DESIGN.md
          - The node:
              - Overview: project/worker/DESIGN.md
              - The supervisor: project/swarmpy/daemon/DESIGN.md
              - The task host: project/worker/taskhost/DESIGN.md
              - containerd: project/worker/containerd/DESIGN.md
              - Threads and subprocesses: project/worker/concurrency/DESIGN.md
              - The session: project/worker/session/DESIGN.md
              - Tasks: project/worker/task/DESIGN.md
              - Containers: project/worker/executor/container/DESIGN.md
              - Standalone containers: project/worker/standalone/DESIGN.md
              - Access to tasks: project/worker/access/DESIGN.md
              - Images: project/worker/image/DESIGN.md
              - Volumes: project/worker/volume/DESIGN.md
              - Backups: project/worker/backup/DESIGN.md
              - Adoption: project/worker/adoption/DESIGN.md
              - Secrets and configs: project/worker/secrets/DESIGN.md
              - Logs: project/worker/logs/DESIGN.md
              - The reserve: project/worker/reserve/DESIGN.md
              - Host faults: project/worker/host_faults/DESIGN.md
              - The data plane: project/worker/dataplane/DESIGN.md
              - The load balancer: project/worker/dataplane/proxy/DESIGN.md
              - Routes: project/worker/edge/DESIGN.md
              - Networks: project/worker/network/DESIGN.md
              - Unreachable peers: project/worker/network/peers/DESIGN.md
              - The mesh: project/worker/network/mesh/DESIGN.md
              - Firewalls: project/worker/firewall/DESIGN.md
          - Deploys in the client: project/swarmpy/deploy/DESIGN.md
          - Builds in the client: project/swarmpy/deploy/packing/DESIGN.md
          - The gateway: project/swarmpy/gateway/DESIGN.md
          - The dashboard: project/swarmpy/dashboard/DESIGN.md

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
