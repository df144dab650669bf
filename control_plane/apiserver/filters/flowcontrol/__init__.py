"""API Priority and Fairness, which queues requests fairly when the server is overloaded.

The first matching FlowSchema (``schemas``) assigns a request to a priority level, where it occupies seats
(``work_estimator``). If none are free, it waits in a queue chosen by shuffle sharding, and queues are served
by virtual time (``queueset``). Levels lend unused seats (``allocation``). ``controller`` follows the API
objects, and ``filter`` admits requests.

Source: KEP-1040, k8s.io/apiserver/pkg/util/flowcontrol.
"""
