"""Puts the application together. Each module has one job; the README lists them."""

from flask import Flask
from flask_session import Session
from werkzeug.middleware.proxy_fix import ProxyFix

from . import api, database, errors, guard, pages, ringfort, telemetry
from .caching import Cache
from .semantic_cache import SemanticCache
from .settings import Settings
from .suggestions import Suggestions

SESSION_SECONDS = 12 * 60 * 60
REQUEST_BYTES_MAX = 64 * 1024
# Browsers keep the style sheet for an hour.
STATIC_SECONDS = 60 * 60


def create_app(settings: Settings | None = None) -> Flask:
    settings = settings or Settings.from_environment()
    store = ringfort.connect(settings.ringfort_nodes, settings.ringfort_password)
    app = Flask(__name__)
    app.config.update(
        DATABASE=settings.database,
        MAX_CONTENT_LENGTH=REQUEST_BYTES_MAX,
        SEND_FILE_MAX_AGE_DEFAULT=STATIC_SECONDS,
        PERMANENT_SESSION_LIFETIME=SESSION_SECONDS,
        SESSION_TYPE="redis",
        SESSION_REDIS=store,
        # Written at the login and never again: a slow request that ends after the logout would bring the session back.
        SESSION_REFRESH_EACH_REQUEST=False,
        # Browsers take a cookie of this name only by HTTPS and from this host.
        SESSION_COOKIE_NAME="__Host-session",
        SESSION_COOKIE_SECURE=True,
        SESSION_COOKIE_SAMESITE="Lax",
    )
    app.extensions["ringfort"] = store
    app.extensions["report"] = Cache(store, "report")
    app.extensions["suggestions"] = Suggestions(settings, SemanticCache(store, "category"))
    # The one proxy in front says who the client is. Two proxies in a row would be x_for=2.
    app.wsgi_app = ProxyFix(app.wsgi_app, x_for=1, x_proto=1)  # type: ignore[method-assign]

    telemetry.install(app)
    Session(app)
    database.install(app)
    errors.install(app)
    guard.install(app)
    app.register_blueprint(api.api)
    app.register_blueprint(pages.pages)
    return app
