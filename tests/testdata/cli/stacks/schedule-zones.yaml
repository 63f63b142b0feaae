services:
  report:
    image: shop
    environment: {TZ: America/Chicago}
    deploy: {mode: replicated-job}
    x-swarmpy: {schedule: "0 9 * * *"}
  local:
    image: shop
    environment: {TZ: America/Chicago}
    deploy: {mode: replicated-job}
    x-swarmpy: {schedule: {cron: "0 9 * * *", timezone: America/Chicago}}
  deliberate:
    image: shop
    environment: {TZ: America/Chicago}
    deploy: {mode: replicated-job}
    x-swarmpy: {schedule: {cron: "0 9 * * *", timezone: UTC}}
  universal:
    image: shop
    environment: {TZ: Etc/UTC}
    deploy: {mode: replicated-job}
    x-swarmpy: {schedule: "0 9 * * *"}
