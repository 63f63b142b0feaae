import logging

from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.http import FileResponse, Http404, HttpResponse, JsonResponse
from django.urls import path
from django.views.decorators.http import require_http_methods, require_POST
from redis import RedisError

from shop import jobs
from shop.models import Order

log = logging.getLogger(__name__)


def health(request):
    return HttpResponse("ok")


def home(request):
    return JsonResponse({"orders": Order.objects.count()})


@require_POST
def order(request, reference):
    Order.objects.get_or_create(reference=reference)
    try:
        jobs.queue.enqueue(jobs.confirm, reference, result_ttl=0)
    except RedisError as error:
        log.warning("order %s is left for the nightly job: %s", reference, error)
    return HttpResponse(status=201)


@require_http_methods(["GET", "PUT"])
def upload(request, name):
    if request.method == "PUT":
        return HttpResponse(default_storage.save(name, ContentFile(request.body)), status=201)
    if not default_storage.exists(name):
        raise Http404
    return FileResponse(default_storage.open(name))


urlpatterns = [
    path("", home),
    path("healthz", health),
    path("orders/<slug:reference>", order),
    path("uploads/<slug:name>", upload),
]
