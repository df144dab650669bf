"""Dynamic Resource Allocation (DRA): prepares devices before a pod starts and unprepares them after."""
