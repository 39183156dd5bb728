"""Suggests the category of an expense with a language model, at any server that has OpenAI's API."""

import json
import urllib.request
from typing import Any

from flask import abort

from .ledger import CATEGORIES
from .semantic_cache import SemanticCache
from .settings import Settings

# Below the time for which nginx waits.
MODEL_SECONDS_MAX = 4
INSTRUCTION = f"Answer with one word, the category of the user's expense: {', '.join(CATEGORIES)}."


class Suggestions:
    def __init__(self, settings: Settings, cache: SemanticCache) -> None:
        self._settings = settings
        self._cache = cache

    def category(self, what: str) -> str:
        """An embedding costs a small part of a chat completion, so every request may compute one."""
        model = self._settings.embedding_model
        embedding = self._post("embeddings", {"model": model, "input": what})["data"][0]["embedding"]
        return self._cache.get(embedding, lambda: self._ask(what), model=model)

    def _ask(self, what: str) -> str:
        messages = [{"role": "system", "content": INSTRUCTION}, {"role": "user", "content": what}]
        reply = self._post("chat/completions", {"model": self._settings.chat_model, "messages": messages})
        # Users share the cache, so no free text of the model may get into it.
        text = reply["choices"][0]["message"]["content"].lower()
        return next((category for category in CATEGORIES if category in text), "other")

    def _post(self, path: str, body: dict[str, Any]) -> Any:
        base = self._settings.model_url or ""
        if not base.startswith(("http://", "https://")):
            abort(501, "Suggestions need MODEL_URL, with http:// or https://.")
        url, headers = f"{base.rstrip('/')}/{path}", {"Content-Type": "application/json"}
        request = urllib.request.Request(url, json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=MODEL_SECONDS_MAX) as reply:
                return json.load(reply)
        except (OSError, ValueError):
            abort(424, "The language model does not answer.")
