from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django.http import HttpResponse, JsonResponse
from django.urls import path

from .models import Note


def add_note(request, text):
    Note(text=text).save()
    return HttpResponse()


def list_notes(request):
    return JsonResponse([note.text for note in Note.objects.all()], safe=False)


def upload(request, name):
    return HttpResponse(default_storage.save(name, ContentFile(request.body)))


urlpatterns = [
    path("notes", list_notes),
    path("notes/<text>", add_note),
    path("uploads/<name>", upload),
    path("version", lambda request: HttpResponse("release 1")),
]
