"""The adapters for Django: the cache backend `Cache`, and the session engine `starling.django.sessions`."""

from .cache import Cache

__all__ = ["Cache"]
