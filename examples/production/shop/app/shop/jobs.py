from django.db import close_old_connections
from redis import Redis
from rq import Queue

from shop.models import Order

queue = Queue(connection=Redis("redis", socket_connect_timeout=1, socket_timeout=2))


def confirm(reference):
    close_old_connections()
    Order.objects.filter(reference=reference).update(confirmed=True)
