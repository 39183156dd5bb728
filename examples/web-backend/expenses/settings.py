"""What differs between machines comes from the environment, and is read here alone."""

import os
from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class Settings:
    database: str
    ringfort_nodes: list[str]
    ringfort_password: str | None
    model_url: str | None = None
    embedding_model: str = "all-minilm"
    chat_model: str = "llama3.2"

    @classmethod
    def from_environment(cls, environment: Mapping[str, str] = os.environ) -> "Settings":
        return cls(
            database=environment.get("DATABASE", "expenses.db"),
            ringfort_nodes=environment.get("RINGFORT_NODES", "127.0.0.1:6379").split(","),
            ringfort_password=environment.get("RINGFORT_PASSWORD"),
            model_url=environment.get("MODEL_URL"),
            embedding_model=environment.get("EMBEDDING_MODEL", cls.embedding_model),
            chat_model=environment.get("CHAT_MODEL", cls.chat_model),
        )
