"""Assigns each flow a few of the queues, so that two flows rarely share all of them.

Source: k8s.io/apiserver/pkg/util/shufflesharding/dealer.go.
"""

import hashlib


def flow_hash(schema: str, distinguisher: str) -> int:
    digest = hashlib.sha256(schema.encode())
    digest.update(b"\0" + distinguisher.encode())
    return int.from_bytes(digest.digest()[:8], "little")


def deal_hand(hash_value: int, deck_size: int, hand_size: int) -> tuple[int, ...]:
    """Derives ``hand_size`` distinct numbers below ``deck_size`` from the hash."""
    remainders: list[int] = []
    for dealt_count in range(hand_size):
        hash_value, remainder = divmod(hash_value, deck_size - dealt_count)
        remainders.append(remainder)
    queue_indexes: list[int] = []
    for index, queue_index in enumerate(remainders):
        for previous_index in range(index, 0, -1):
            if queue_index >= remainders[previous_index - 1]:
                queue_index += 1
        queue_indexes.append(queue_index)
    return tuple(queue_indexes)
