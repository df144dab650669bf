"""A cluster that keeps itself: what `kubeforge watch` sees, decides and has `up` carry out.

`health` and `pools` decide (pure), `autoscaler` asks the process that decides as the scheduler does, `looks`
is what is seen, `loop` puts it together. Whatever is done is done by the stages of `kubeforge.stages.pipeline`.
"""
