"""The views of an application with logins, a session counter and a rate limit."""

from asgiref.sync import sync_to_async
from django.contrib import auth
from django.core.cache import cache, caches
from django.http import HttpRequest, JsonResponse
from django.urls import path


def login(request, name):
    auth.login(request, auth.get_user_model().objects.create(username=name))
    return JsonResponse({})


def logout(request):
    auth.logout(request)
    return JsonResponse({})


def note_visit(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return {"user": request.user.username, "visits": request.session["visits"]}


def whose(request: HttpRequest) -> JsonResponse:
    return JsonResponse({"user": request.session["user"]})


async def visit(request):
    for each in (cache, caches["exact"]):
        await each.aadd("requests", 0, timeout=3600)
        number = await each.aincr("requests")
    return JsonResponse({**await sync_to_async(note_visit)(request), "number": number})


urlpatterns = [
    path("login/<name>", login),
    path("logout", logout),
    path("visit", visit),
    path("whose", whose),
]
