"""Packages for tokens, second factors and logins through other sites."""

from urllib.parse import parse_qs, urlsplit

from django.urls import include, path

from .registry import Job, cookies_of, keep, kept, returning_visitor, trial, visitor

PROVIDER = """
from social_core.backends.oauth import BaseOAuth2


class Provider(BaseOAuth2):
    name, AUTHORIZATION_URL, ACCESS_TOKEN_URL = "club", "https://club.invalid/in", "https://club.invalid/token"

    def request_access_token(self, *args, **kwargs):
        return {"access_token": "granted"}

    def user_data(self, *args, **kwargs):
        return {"id": 7}

    def get_user_details(self, response):
        return {"username": "emile"}
"""
"""Another site that logs everybody in as the same user, without a request to it."""


def guarded_page(**attributes):
    """Return the URL of a page of Django REST framework that names its user."""
    from rest_framework.response import Response
    from rest_framework.views import APIView

    def get(_view, request):
        return Response(str(request.user))

    return path("guarded/", type("Guarded", (APIView,), {"get": get, **attributes}).as_view())


@trial(
    "django-otp",
    "django_otp django_otp.plugins.otp_static",
    settings="OTP_STATIC_THROTTLE_FACTOR = 0",
    keeps_state=True,
)
def otp(shop):
    def verify(token):
        from django_otp import match_token

        return match_token(shop.user("ann"), token) is not None

    def fill():
        device = shop.user("ann").staticdevice_set.create(name="paper")
        for token in ("first", "second"):
            device.token_set.create(token=token)
        verify("first")

    def ask():
        yield [verify(token) for token in ("first", "SECOND", "second", "second")]

    return Job(ask, fill)


@trial("django-rest-knox", "rest_framework knox", keeps_state=True)
def knox(shop):
    def fill():
        from knox.models import AuthToken

        keep(token=AuthToken.objects.create(shop.user("ann"))[1])

    def ask():
        from knox.auth import TokenAuthentication

        page = guarded_page(authentication_classes=[TokenAuthentication])
        client = visitor(page, path("knox/", include("knox.urls")))
        headers = {"Authorization": f"Token {kept('token')}"}
        yield client.get("/guarded/", headers=headers).json()
        yield client.post("/knox/logout/", headers=headers).status_code
        yield client.get("/guarded/", headers=headers).status_code

    return Job(ask, fill)


@trial("djangorestframework-api-key", "rest_framework rest_framework_api_key", keeps_state=True)
def api_key(_shop):
    def fill():
        from rest_framework_api_key.models import APIKey

        keep(key=APIKey.objects.create_key(name="till")[1])

    def ask():
        from rest_framework_api_key.models import APIKey
        from rest_framework_api_key.permissions import HasAPIKey

        client = visitor(guarded_page(permission_classes=[HasAPIKey]))

        def status(key):
            return client.get("/guarded/", headers={"Authorization": f"Api-Key {key}"}).status_code

        yield status(kept("key")), status(kept("key").swapcase())
        APIKey.objects.update(revoked=True)
        yield status(kept("key"))

    return Job(ask, fill)


@trial(
    "social-auth-app-django",
    "social_django",
    settings="""
    AUTHENTICATION_BACKENDS = ["provider.Provider"]
    SOCIAL_AUTH_CLUB_KEY, SOCIAL_AUTH_CLUB_SECRET = "shop", "secret"
    """,
    files={"provider.py": PROVIDER},
    keeps_state=True,
)
def social_auth(shop):
    def urls():
        return path("social/", include("social_django.urls"))

    def fill():
        client = visitor(urls())
        sent_to = client.post("/social/login/club/")["Location"]
        keep(cookies=cookies_of(client), state=parse_qs(urlsplit(sent_to).query)["state"][0])

    def ask():
        client = returning_visitor(urls())
        yield client.get("/social/complete/club/", {"code": "a", "state": kept("state")})["Location"]
        user = shop.User.objects.get(pk=client.session["_auth_user_id"])
        yield user.username, list(user.social_auth.values_list("provider", "uid", "extra_data__access_token"))

    return Job(ask, fill)
