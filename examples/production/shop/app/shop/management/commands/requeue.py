from django.core.management import BaseCommand
from shop import jobs
from shop.models import Order


class Command(BaseCommand):
    help = "Queue the orders whose background job was lost or has failed."

    def handle(self, **options):
        for order in Order.objects.filter(confirmed=False):
            jobs.queue.enqueue(jobs.confirm, order.reference, result_ttl=0)
