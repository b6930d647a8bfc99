SECRET_KEY = "of a test"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "urls"
INSTALLED_APPS = ["django.contrib.sessions", "shop"]
MIDDLEWARE = ["shop.middleware.LockErrors"]
SESSION_ENGINE = "gated_sessions"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
# The variables PGHOST, PGPORT and PGUSER name the server.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "ATOMIC_REQUESTS": True}}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"log": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["log"]},
}
