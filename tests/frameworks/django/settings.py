"""The project's settings. Those for Starling come from the manual."""

import os
import re
from pathlib import Path

SECRET_KEY = "only for tests"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "shop"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "users.sqlite"}}
INSTALLED_APPS = [
    *(f"django.contrib.{name}" for name in ("auth", "contenttypes", "sessions")),
    "cache",
    "sessions_tests",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]


def blocks(language):
    page = Path(os.environ["REPOSITORY"], "docs/django.md").read_text()
    page = re.sub(r'http://localhost:7070[^"]*', os.environ["TEST_NODES"], page)
    return "".join(re.findall(rf"^```{language}\n(.*?)^```$", page, re.MULTILINE | re.DOTALL))


CACHES = {}
exec(blocks("python"))
for each in CACHES.values():
    # Machines that run tests may be slow.
    each["OPTIONS"] = {**each.get("OPTIONS", {}), "timeout": 60}
