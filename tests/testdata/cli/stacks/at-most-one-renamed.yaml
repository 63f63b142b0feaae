services:
  web:
    image: nginx
  scheduler:
    image: shop
    x-swarmpy: {at_most_one: true}
