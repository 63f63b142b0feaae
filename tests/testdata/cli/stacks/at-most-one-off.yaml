services:
  beat:
    x-swarmpy: {at_most_one: false}
