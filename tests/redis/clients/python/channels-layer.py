"""Django Channels with channels_redis: messages to single channels and to groups."""

import asyncio
import os
from uuid import uuid4

from channels_redis.core import RedisChannelLayer
from channels_redis.pubsub import RedisPubSubChannelLayer
from redis.asyncio import Redis


async def subscribed(layer, name):
    """The pub/sub layer does not wait for the reply to SUBSCRIBE, and publishes on another connection."""
    async with Redis.from_url(os.environ["REDIS_URL"]) as redis:
        while isinstance(layer, RedisPubSubChannelLayer) and not await redis.pubsub_channels(f"*{name}"):
            await asyncio.sleep(0.01)


async def check(layer):
    first, second = await layer.new_channel(), await layer.new_channel()
    group = f"room-{uuid4()}"
    await subscribed(layer, second)
    await layer.send(first, {"type": "hello", "number": 1})
    assert await layer.receive(first) == {"type": "hello", "number": 1}

    await layer.group_add(group, first)
    await layer.group_add(group, second)
    await subscribed(layer, group)
    await layer.group_send(group, {"type": "news"})
    assert [await layer.receive(first), await layer.receive(second)] == [{"type": "news"}] * 2

    # Who has left the group gets only what is sent to its own channel.
    await layer.group_discard(group, first)
    await layer.group_send(group, {"type": "more"})
    await layer.send(first, {"type": "last"})
    assert await layer.receive(second) == {"type": "more"}
    assert await layer.receive(first) == {"type": "last"}


async def main():
    for kind in (RedisChannelLayer, RedisPubSubChannelLayer):
        layer = kind(hosts=[os.environ["REDIS_URL"]])
        await asyncio.wait_for(check(layer), 10)
        await layer.flush()


asyncio.run(main())
