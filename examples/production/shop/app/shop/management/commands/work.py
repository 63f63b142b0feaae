from django.core.management import BaseCommand
from redis import Redis
from rq import SimpleWorker


class Command(BaseCommand):
    help = "Run background jobs."

    def handle(self, **options):
        redis = Redis("redis", socket_connect_timeout=3)
        SimpleWorker(["default"], connection=redis).work(logging_level="WARNING")
