"""A controller shares the event loop, however long its queue is."""

import asyncio

from control_plane.client import controller


async def test_reconciles_that_never_suspend_let_other_tasks_run(monkeypatch) -> None:
    monkeypatch.setattr(controller, "_TIME_SLICE", -1.0)
    reconciled = []

    async def reconcile(key: int) -> None:
        reconciled.append(key)

    running = controller.Controller("test", reconcile, workers=1)
    for key in range(100):
        running.enqueue(key)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(running.run())
        for _ in range(10):
            await asyncio.sleep(0)
        task.cancel()
    assert 0 < len(reconciled) < 100
