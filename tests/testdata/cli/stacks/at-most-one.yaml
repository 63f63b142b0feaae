services:
  web:
    image: nginx
  beat:
    image: shop
    x-swarmpy: {at_most_one: true}
