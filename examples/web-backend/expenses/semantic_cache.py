"""Keeps the answers of a language model in ringfort, and finds them again by the meaning of the question."""

import hashlib
import struct
from collections.abc import Callable, Sequence
from typing import Any

import redis
from redis.commands.search.field import VectorField
from redis.commands.search.index_definition import IndexDefinition
from redis.commands.search.query import Query

from .caching import LOOKUPS

ANSWER_SECONDS = 24 * 60 * 60
# The cosine distance up to which two questions count as the same. The right value depends on the embedding model.
DISTANCE_MAX = 0.15


class SemanticCache:
    """Each answer is a hash with the embedding of its question. Its TTL and eviction also remove it from the index."""

    def __init__(self, store: redis.Redis, name: str) -> None:
        self._store = store
        self._name = name

    def get(self, embedding: Sequence[float], compute: Callable[[], str], *, model: str) -> str:
        """The answer to the nearest known question, or else that of `compute`. Embeddings of different models are kept apart."""
        index = f"{self._name}:{hashlib.sha256(model.encode()).hexdigest()[:12]}"
        vector = struct.pack(f"<{len(embedding)}f", *embedding)
        try:
            nearest = self._nearest(index, vector)
        except redis.ResponseError as error:
            if "Unknown index name" not in str(error):
                raise
            self._create(index, len(embedding))
            nearest = self._nearest(index, vector)
        if nearest and float(nearest[0].distance) <= DISTANCE_MAX:
            LOOKUPS.labels(self._name, "found").inc()
            return str(nearest[0].answer)
        LOOKUPS.labels(self._name, "computed").inc()
        answer, key = compute(), f"{index}:{hashlib.sha256(vector).hexdigest()}"
        with self._store.pipeline() as transaction:
            transaction.hset(key, mapping={"embedding": vector, "answer": answer})
            transaction.expire(key, ANSWER_SECONDS)
            transaction.execute()
        return answer

    def _nearest(self, index: str, vector: bytes) -> Any:
        query = Query("*=>[KNN 1 @embedding $vector AS distance]").return_fields("answer", "distance").dialect(2)
        return self._store.ft(index).search(query, {"vector": vector}).docs

    def _create(self, index: str, dimensions: int) -> None:
        field = VectorField("embedding", "HNSW", {"TYPE": "FLOAT32", "DIM": dimensions, "DISTANCE_METRIC": "COSINE"})
        definition = IndexDefinition(prefix=[f"{index}:"])  # type: ignore[no-untyped-call]
        try:
            self._store.ft(index).create_index([field], definition=definition)
        except redis.ResponseError as error:
            # Another process was faster.
            if "already exists" not in str(error):
                raise
