"""Django's own tests of cache backends and session engines."""

from unittest import skip

from cache.tests import BaseCacheTests, caches_setting_for_tests
from django.conf import settings
from django.test import TestCase, override_settings
from sessions_tests.tests import SessionTestsMixin
from starling.django.sessions import SessionStore

NO_CULLING = skip("values stay until they expire, so there is no MAX_ENTRIES")


def using(alias):
    return override_settings(CACHES=caches_setting_for_tests(settings.CACHES[alias], {"cull", "zero_cull"}))


@using("default")
class CacheTests(BaseCacheTests, TestCase):
    test_cull = NO_CULLING(BaseCacheTests.test_cull)
    test_zero_cull = NO_CULLING(BaseCacheTests.test_zero_cull)
    test_cull_delete_when_store_empty = NO_CULLING(BaseCacheTests.test_cull_delete_when_store_empty)


@using("exact")
class ExactCacheTests(CacheTests):
    """The same tests in an exact bucket."""


class SessionTests(SessionTestsMixin, TestCase):
    backend = SessionStore
