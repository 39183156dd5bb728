"""The main paths of the Python libraries that use search: test_libraries.py PORT [PID].

With PID, it kills that node while a semantic cache and LangGraph's store are in use, and runs the rest afterwards.
"""

import asyncio
import os
import random
import signal
import sys

import redis
import redis_om
from langchain_core.embeddings import Embeddings
from langchain_core.outputs import Generation
from langchain_redis import RedisChatMessageHistory, RedisSemanticCache, RedisVectorStore
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.redis.aio import AsyncRedisSaver
from langgraph.store.redis import RedisStore
from redis.commands.search.aggregation import AggregateRequest
from redis.commands.search.field import NumericField, TextField
from redis.commands.search.query import Query
from redis.commands.search.reducers import avg
from redisvl.extensions.cache.llm import SemanticCache
from redisvl.extensions.message_history import SemanticMessageHistory
from redisvl.extensions.router import Route, SemanticRouter
from redisvl.index import SearchIndex
from redisvl.query import AggregateHybridQuery, CountQuery, FilterQuery, HybridQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Geo, GeoRadius, Num, Tag, Text
from redisvl.utils.vectorize import CustomVectorizer

URL = f"redis://127.0.0.1:{sys.argv[1]}"
DIMENSIONS = 64
# These conformance tests fail with any server. The saver sends no filter for the root namespace or for a `before` that is not a ULID, and raises
# an error for a custom metadata key and for an empty list of threads.
FAILED_IN_THE_CLIENT = {"test_list_by_namespace", "test_list_multiple_namespaces", "test_prune_keep_latest_across_namespaces", "test_list_before",
                        "test_list_limit_plus_before", "test_list_metadata_custom_keys", "test_prune_empty_list_noop"}


def embed(text, **_):
    """Texts with common words are near each other."""
    draws = [random.Random(word) for word in text.lower().split() or [""]]
    return [sum(draw.gauss(0, 1) for draw in draws) for _ in range(DIMENSIONS)]


class WordEmbeddings(Embeddings):
    def embed_documents(self, texts):
        return [embed(text) for text in texts]

    def embed_query(self, text):
        return embed(text)


def semantic_cache(name):
    fields = [{"name": "user", "type": "tag"}]
    return SemanticCache(name, distance_threshold=0.3, ttl=600, vectorizer=CustomVectorizer(embed), filterable_fields=fields, redis_url=URL)


def test_semantic_cache():
    cache = semantic_cache("answers")
    key = cache.store("what is the capital of france", "Paris", filters={"user": "ann@example.org"})
    cache.store("how tall are giraffes", "5 m")
    # The second one compares its schema with FT.INFO.
    cache = semantic_cache("answers")
    assert [hit["response"] for hit in cache.check("the capital of france is what please")] == ["Paris"]
    assert cache.check("what is the capital of france", filter_expression=Tag("user") == "ann@example.org")
    assert not cache.check("what is the capital of france", filter_expression=Tag("user") == "bob")
    cache.drop(keys=[key])
    assert not cache.check("what is the capital of france")
    cache.delete()
    assert not redis.from_url(URL).keys("answers*")


def test_message_history_and_router():
    history = SemanticMessageHistory("chat", vectorizer=CustomVectorizer(embed), distance_threshold=0.4, redis_url=URL)
    for number, topic in enumerate(["red apples", "blue whales", "green hills"]):
        history.store(topic, f"answer {number}")
    assert history.get_recent(top_k=2, as_text=True) == ["green hills", "answer 2"]
    assert history.get_relevant("big blue whales", as_text=True) == ["blue whales"]
    routes = [Route(name=name, references=references, distance_threshold=0.5) for name, references in
              {"fruit": ["red apples", "ripe pears"], "sea": ["blue whales"]}.items()]
    router = SemanticRouter(name="topics", routes=routes, vectorizer=CustomVectorizer(embed), redis_url=URL)
    assert [router(text).name for text in ("some ripe pears", "blue whales", "taxes")] == ["fruit", "sea", None]
    assert len(router.get_route_references(route_name="fruit")) == 2


def test_queries():
    vector = {"dims": DIMENSIONS, "algorithm": "hnsw", "distance_metric": "cosine", "datatype": "float32"}
    fields = [{"name": "job", "type": "text"}, {"name": "kind", "type": "tag"}, {"name": "age", "type": "numeric", "attrs": {"sortable": True}},
              {"name": "place", "type": "geo"}, {"name": "v", "type": "vector", "attrs": vector}]
    index = SearchIndex.from_dict({"index": {"name": "people", "prefix": "person", "storage_type": "json"}, "fields": fields}, redis_url=URL)
    index.create()
    jobs = ["software engineer", "engineering manager", "doctor", "dentist"]
    index.load([{"job": job, "kind": f"k-{age % 2}", "age": age, "place": f"8,{age}", "v": embed(job)} for age, job in enumerate(jobs)])
    assert SearchIndex.from_existing("people", redis_url=URL).schema.field_names == index.schema.field_names

    def ages(query):
        return [int(row["age"]) for row in index.query(query)]

    for condition, expected in [((Tag("kind") != "k-1") & (Num("age") >= 1), [2]), (Text("job") % "engine*", [0, 1]), (Text("job") != "doctor", [0, 1, 3]),
                                ((Geo("place") == GeoRadius(8, 3, 50, "km")) | (Num("age") == 0), [0, 3])]:
        assert ages(FilterQuery(condition, return_fields=["age"], sort_by="age")) == expected, str(condition)
        assert index.query(CountQuery(condition)) == len(expected)
    assert ages(VectorQuery(embed("doctor"), "v", return_fields=["age"], num_results=1)) == [2]
    assert ages(VectorRangeQuery(embed("dentist"), "v", return_fields=["age"], filter_expression=Tag("kind") == "k-1")) == [3]
    assert ages(TextQuery("software engineer", "job", return_fields=["age"], stopwords=None)) == [0, 1]
    assert ages(AggregateHybridQuery("dentist", "job", embed("dentist"), "v", return_fields=["age"], num_results=2, stopwords=None))[0] == 3
    for method in ("RRF", "LINEAR"):
        hybrid = HybridQuery("dentist", "job", embed("doctor"), "v", combination_method=method, return_fields=["age"], num_results=2, stopwords=None)
        assert sorted(ages(hybrid)) == [2, 3], method
    assert index.clear() == len(jobs)


def test_redis_py_in_both_protocols():
    for protocol in (2, 3):
        client = redis.from_url(URL, protocol=protocol, legacy_responses=False)
        client.flushdb()
        client.ft().create_index([TextField("t"), NumericField("n")])
        for number in range(4):
            client.hset(f"k{number}", mapping={"t": "word " * number, "n": number})
        found = client.ft().search(Query("word").with_scores())
        assert (found.total, found.docs[0].n) == (3, "3")
        assert client.ft().aggregate(AggregateRequest("*").group_by([], avg("@n").alias("mean"))).rows == [[b"mean", b"1.5"]]
        client.ft().dropindex(delete_documents=True)


def test_langchain():
    store = RedisVectorStore(WordEmbeddings(), redis_url=URL, index_name="texts", metadata_schema=[{"name": "topic", "type": "tag"}])
    ids = store.add_texts(["red apples", "blue whales"], [{"topic": "fruit"}, {"topic": "sea"}])
    assert store.similarity_search("whales", k=1)[0].page_content == "blue whales"
    assert store.similarity_search("whales", filter=Tag("topic") == "fruit")[0].page_content == "red apples"
    store.delete(ids)
    assert not store.similarity_search("whales")
    cache = RedisSemanticCache(WordEmbeddings(), redis_url=URL)
    cache.update("red apples", "model", [Generation(text="sweet")])
    assert cache.lookup("apples red", "model")[0].text == "sweet"
    history = RedisChatMessageHistory("session-1", redis_url=URL)
    history.add_user_message("red apples")
    history.add_ai_message("blue whales")
    assert [message.content for message in history.messages] == ["red apples", "blue whales"]
    assert len(history.search_messages("whale")) == 1


def langgraph_store():
    store = RedisStore(redis.from_url(URL), index={"dims": DIMENSIONS, "embed": WordEmbeddings(), "fields": ["text"]})
    store.setup()
    return store


def test_langgraph_store():
    store = langgraph_store()
    for version in ("red apples", "ripe pears"):
        store.put(("users", "ann-1"), "food", {"text": version})
        assert store.get(("users", "ann-1"), "food").value == {"text": version}
    store.put(("users", "bob"), "animal", {"text": "blue whales"})
    assert [item.key for item in store.search(("users",), query="whales")] == ["animal", "food"]
    assert sorted(store.list_namespaces(prefix=("users",))) == [("users", "ann-1"), ("users", "bob")]
    store.delete(("users", "bob"), "animal")
    assert store.get(("users", "bob"), "animal") is None


def test_langgraph_checkpoints():
    @checkpointer_test(name="AsyncRedisSaver")
    async def saver():
        async with AsyncRedisSaver.from_conn_string(URL) as opened:
            yield opened

    results = asyncio.run(validate(saver)).results.values()
    assert sum(result.tests_passed for result in results) == 59
    assert {failure.split(":")[0] for result in results for failure in result.failures} == FAILED_IN_THE_CLIENT


def test_redis_om():
    connection = redis_om.get_redis_connection(url=URL)
    for base in (redis_om.HashModel, redis_om.JsonModel):
        class Customer(base, index=True):  # type: ignore[misc, valid-type, call-arg]
            email: str = redis_om.Field(index=True)
            bio: str = redis_om.Field(index=True, full_text_search=True)
            age: int = redis_om.Field(index=True, sortable=True)

            class Meta:
                database = connection
                global_key_prefix = base.__name__

        redis_om.SchemaDetector(conn=connection).run()
        for age, (email, bio) in enumerate([("a.b@example.org", "likes running"), ("c@example.org", "reads"), ("d@example.org", "runs daily")]):
            Customer(email=email, bio=bio, age=age).save()
        for condition, expected in [(Customer.email == "a.b@example.org", [0]), (Customer.bio % "run", [2, 0]),
                                    (~(Customer.email == "c@example.org") & (Customer.age > 0), [2]), ((Customer.age < 1) | (Customer.age == 1), [1, 0])]:
            assert [customer.age for customer in Customer.find(condition).sort_by("-age").all()] == expected


def use_through_a_kill(process_id):
    """Nothing is retried: one node's failure must not show."""
    cache, store = semantic_cache("killed"), langgraph_store()
    for number in range(60):
        if number == 20:
            os.kill(process_id, signal.SIGKILL)
        cache.store(f"a{number} b{number}", str(number))
        store.put(("kill",), "key", {"text": str(number)})
        assert [cache.check(f"b{it} a{it}")[0]["response"] for it in (number, number // 2)] == [str(number), str(number // 2)]
        assert store.get(("kill",), "key").value == {"text": str(number)}


if __name__ == "__main__":
    if sys.argv[2:]:
        use_through_a_kill(int(sys.argv[2]))
    for name, test in list(globals().items()):
        if name.startswith("test_"):
            redis.from_url(URL).flushall()
            test()
