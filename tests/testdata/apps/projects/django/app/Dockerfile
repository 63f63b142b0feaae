FROM python:3.11
ENV DJANGO_SETTINGS_MODULE=notes.settings
WORKDIR /app
COPY . .
EXPOSE 8000
CMD ["gunicorn", "--bind=:8000", "--timeout=120", "django.core.wsgi:get_wsgi_application()"]
