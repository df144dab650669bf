from tests.component.live_apiserver import launch, launcher  # noqa: F401  (fixtures)
