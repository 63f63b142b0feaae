services:
  beat:
    deploy: {replicas: 2}
