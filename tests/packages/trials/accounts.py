"""Packages for logins and permissions."""

from django.urls import include, path

from .registry import Job, keep, kept, names, output, trial, visitor

MODEL_BACKEND = "django.contrib.auth.backends.ModelBackend"


@trial(
    "django-guardian",
    "guardian",
    settings=f'AUTHENTICATION_BACKENDS = ["{MODEL_BACKEND}", "guardian.backends.ObjectPermissionBackend"]',
    is_copied=True,
)
def guardian(shop):
    def fill():
        from django.contrib.auth.models import Group
        from guardian.shortcuts import assign_perm

        shop.stock()
        assign_perm("change_item", shop.user("ann"), shop.item("apple"))
        assign_perm("change_item", shop.user("ann").groups.create(name="cooks"), shop.item("zest"))
        assign_perm("change_item", Group.objects.create(name="others"), shop.item("Banana"))

    def ask():
        from guardian.shortcuts import get_objects_for_group, get_objects_for_user, get_users_with_perms, remove_perm

        ann = shop.user("ann")
        yield [ann.has_perm("change_item", each) for each in shop.Item.objects.order_by("name")]
        yield names(get_objects_for_user(ann, "shop.change_item").order_by("name"))
        yield names(get_objects_for_group(ann.groups.get(), "shop.change_item"))
        yield [each.username for each in get_users_with_perms(shop.item("zest"))]
        remove_perm("change_item", ann, shop.Item.objects.filter(name="apple"))
        yield names(get_objects_for_user(ann, "shop.change_item"))

    return Job(ask, fill)


@trial(
    "django-allauth",
    "allauth allauth.account",
    settings="""
    MIDDLEWARE += ["allauth.account.middleware.AccountMiddleware"]
    AUTHENTICATION_BACKENDS = ["allauth.account.auth_backends.AuthenticationBackend"]
    ACCOUNT_LOGIN_METHODS, ACCOUNT_EMAIL_VERIFICATION = {"username", "email"}, "none"
    """,
    keeps_state=True,
    is_copied=True,
)
def allauth(shop):
    def post(page, **form):
        client = visitor(path("accounts/", include("allauth.urls")))
        return client.post(f"/accounts/{page}/", form).status_code, "_auth_user_id" in client.session

    def sign_up(name, email):
        return post("signup", username=name, email=email, password1="a long secret", password2="a long secret")

    def ask():
        yield sign_up("émile", "other@example.com")
        yield post("login", login="ÉMILE", password="a long secret")
        yield post("login", login="EMILE@example.com", password="a long secret")
        yield post("login", login="Émile", password="wrong")

    return Job(ask, lambda: sign_up("Émile", "Emile@example.com"))


@trial(
    "django-oauth-toolkit",
    "oauth2_provider",
    is_copied=True,
    keeps_state=True,
    apart=True,
    beside=("oauthlib==3.3.1",),  # with oauthlib 5, this release gives no token on PostgreSQL either
)
def oauth_toolkit(shop):
    def post(page, **form):
        client = visitor(path("o/", include("oauth2_provider.urls")))
        return client.post(f"/o/{page}/", {"client_id": "till", "client_secret": "secret", **form})

    def fill():
        from oauth2_provider.models import Application

        kind = {"client_type": "confidential", "authorization_grant_type": "password"}
        Application.objects.create(client_id="till", client_secret="secret", user=shop.user("ann"), **kind)
        post("token", grant_type="password", username="ann", password="secret")

    def ask():
        from oauth2_provider.models import AccessToken, RefreshToken

        old = RefreshToken.objects.get().token
        new = post("token", grant_type="refresh_token", refresh_token=old).json()
        yield new["scope"], [each.user.username for each in AccessToken.objects.all()]
        yield post("token", grant_type="refresh_token", refresh_token=old).json()
        yield post("revoke_token", token=new["access_token"]).status_code, AccessToken.objects.count()
        output("cleartokens")
        yield RefreshToken.objects.count()

    return Job(ask, fill)


@trial(
    "djangorestframework-simplejwt",
    "rest_framework rest_framework_simplejwt.token_blacklist",
    is_copied=True,
    keeps_state=True,
)
def simplejwt(shop):
    def fill():
        from rest_framework_simplejwt.tokens import RefreshToken

        RefreshToken.for_user(shop.user("ann"))

    def ask():
        from rest_framework_simplejwt import authentication, tokens, views
        from rest_framework_simplejwt.token_blacklist.models import OutstandingToken

        client = visitor(path("refresh/", views.token_refresh))
        token = OutstandingToken.objects.get().token
        access = client.post("/refresh/", {"refresh": token}).json()["access"]
        yield authentication.JWTAuthentication().get_user(tokens.AccessToken(access)).username
        tokens.RefreshToken(token).blacklist()
        yield client.post("/refresh/", {"refresh": token}).json()

    return Job(ask, fill)


@trial(
    "django-axes",
    "axes",
    settings=f"""
    MIDDLEWARE += ["axes.middleware.AxesMiddleware"]
    AUTHENTICATION_BACKENDS = ["axes.backends.AxesStandaloneBackend", "{MODEL_BACKEND}"]
    AXES_LOCKOUT_PARAMETERS = ["ip_address", "username"]
    """,
    keeps_state=True,
)
def axes(shop):
    def log_in(password):
        return visitor().post("/admin/login/", {"username": "ann", "password": password}).status_code

    def fill():
        shop.user("ann", is_staff=True)
        keep(first=log_in("a"))

    def ask():
        from axes.models import AccessAttempt

        yield [kept("first"), *(log_in(password) for password in ("b", "c", "secret"))]
        yield list(AccessAttempt.objects.values_list("username", "ip_address", "failures_since_start"))
        output("axes_reset")
        yield log_in("secret")

    return Job(ask, fill)
