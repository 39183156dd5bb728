"""redis-py's JSON and Bloom filter calls, against the port in the first argument."""

import sys

import redis

for protocol in (2, 3):
    client = redis.Redis(port=int(sys.argv[1]), protocol=protocol, decode_responses=True)
    client.flushall()
    json, bloom = client.json(), client.bf()
    assert json.set("a", "$", {"n": 1, "s": "é", "list": [1, 2], "on": True})
    assert json.set("a", "$.n", 2, nx=True) is None
    assert json.mset([("a", "$.n", 2), ("b", "$", {"n": 3})])
    assert json.mget(["a", "b", "none"], "$.n") == [[2], [3], None]
    assert json.numincrby("a", "$.n", 2) == [4]
    assert json.strappend("a", "x", "$.s") == [3]
    assert json.arrappend("a", "$.list", 3, 4) == [4]
    assert json.arrinsert("a", ".list", 0, 0) == 5
    assert json.arrindex("a", "$.list", 3) == [3]
    assert json.arrpop("a", ".list") == 4
    assert json.arrtrim("a", "$.list", 1, 2) == [2]
    assert json.toggle("a", "$.on") == [0]
    assert json.merge("a", "$", {"on": None})
    assert json.objkeys("a") == ["n", "s", "list"]
    assert json.delete("a", "$.s") == 1
    assert json.get("a", "$.list[?(@ > 1)]") == [2]
    assert json.pipeline().clear("b").get("a").execute() == [1, {"n": 4, "list": [1, 2]}]
    assert bloom.create("seen", 0.001, 100)
    assert bloom.add("seen", "x") == 1
    assert bloom.mexists("seen", "x", "y") == [1, 0]
    assert bloom.card("seen") == 1
