"""The semantic cache in front of a language model: a question with a known meaning does not reach the model."""

import dataclasses
import json
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import ClassVar

import pytest
from flask import Flask
from flask.testing import FlaskClient

from expenses.settings import Settings

# What the mock of a model server knows: each text's embedding, and the chat model's answer.
TEXTS = {"Lunch": ([1.0, 0.1], "Food."), "Midday meal": ([1.0, 0.2], "never asked"), "Train": ([0.1, 1.0], "<b>travel</b>")}


class Model(BaseHTTPRequestHandler):
    asked: ClassVar[list[str]] = []

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if (body.get("input") or body["messages"][-1]["content"]) not in TEXTS:
            self.send_error(500)
            return
        self.send_response(200)
        self.end_headers()
        if self.path == "/v1/embeddings":
            self.wfile.write(json.dumps({"data": [{"embedding": TEXTS[body["input"]][0]}]}).encode())
        else:
            self.asked.append(body["messages"][-1]["content"])
            self.wfile.write(json.dumps({"choices": [{"message": {"content": TEXTS[self.asked[-1]][1]}}]}).encode())


@pytest.fixture
def settings(settings: Settings) -> Iterator[Settings]:
    Model.asked.clear()
    with HTTPServer(("127.0.0.1", 0), Model) as server:
        threading.Thread(target=server.serve_forever).start()
        yield dataclasses.replace(settings, model_url=f"http://127.0.0.1:{server.server_port}/v1")
        server.shutdown()


def suggestion(client: FlaskClient, what: str) -> object:
    return client.get("/api/suggestion", query_string={"what": what}).json


def test_only_new_meanings_reach_the_model(ann: FlaskClient, app: Flask) -> None:
    assert [suggestion(ann, what) for what in TEXTS] == [{"category": category} for category in ("food", "food", "travel")]
    assert Model.asked == ["Lunch", "Train"]
    store = app.extensions["ringfort"]
    store.delete(*store.keys("category:*"))
    assert suggestion(ann, "Train") == {"category": "travel"}
    assert Model.asked == ["Lunch", "Train", "Train"]


def test_a_failure_of_the_model_is_reported(ann: FlaskClient) -> None:
    assert ann.get("/api/suggestion?what=unknown").status_code == 424
