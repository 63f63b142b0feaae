import os
from pathlib import Path

SECRETS = Path("/run/secrets")
DB_USER, _, DB_PASSWORD = (SECRETS / "db_login").read_text().strip().partition(":")

SECRET_KEY = (SECRETS / "django_key").read_text()
ALLOWED_HOSTS = [os.environ["SHOP_HOST"]]
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.views"
MEDIA_ROOT = "/uploads"
USE_I18N = False
USE_TZ = True
TIME_ZONE = "UTC"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "db",
        "NAME": "shop",
        "USER": DB_USER,
        "PASSWORD": DB_PASSWORD,
        "CONN_MAX_AGE": 10,
        "OPTIONS": {"connect_timeout": 3},
    }
}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"console": {"class": "logging.StreamHandler"}},
    # Without Django's default handler, whose error report queries the database again for each queryset in a traceback.
    "loggers": {"django": {"handlers": []}},
    "root": {"handlers": ["console"], "level": "WARNING"},
}
