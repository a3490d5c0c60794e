"""Runs commands with redis-py, for ../scaling.py. Its class `Client` describes the arguments and the lines."""

import json
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.cluster import ClusterNode
from redis.retry import Retry

mode, *ports = sys.argv[1:]
options = {"decode_responses": True, "socket_timeout": 30, "retry": Retry(NoBackoff(), 0)}
if mode == "cluster":
    client = redis.RedisCluster(startup_nodes=[ClusterNode("127.0.0.1", int(port)) for port in ports], **options)
else:
    client = redis.Redis("127.0.0.1", int(ports[0]), **options)

for line in sys.stdin:
    begun = time.monotonic()
    try:
        outcome = {"reply": client.execute_command(*line.split())}
    except (redis.RedisError, redis.exceptions.RedisClusterException) as error:
        outcome = {"error": f"{type(error).__name__}: {error}"}
    print(json.dumps(outcome | {"ms": (time.monotonic() - begun) * 1e3}), flush=True)
