"""Entry point: ``kubelet``, ``python -m control_plane.node.kubelet``."""

import logging
import sys

import msgspec

from control_plane.component_base import app, flags, logs, process_title
from control_plane.node.kubelet import config, kubelet, options
from control_plane.node.kubelet.node import status


def main() -> int:
    values = options.FLAGS.parse_or_exit(sys.argv[1:], status.VERSION, options.build_options)
    logs.start(values)
    try:
        kubelet_options = options.build_options(values)
    except flags.UsageError as error:
        print(f"Error: {error}", file=sys.stderr)
        return 1
    logging_settings = kubelet_options.config.logging
    if logging_settings.verbosity or logging_settings.format:
        logs.configure(
            logging_settings.verbosity or values.get_int("v"),
            logging_settings.format or values.get_string("logging-format"),
        )
    effective = msgspec.json.encode(config.to_configz_object(kubelet_options.config)).decode()
    log = logging.getLogger("kubelet")
    log.info("Effective KubeletConfiguration: %s", effective)
    for warning in config.ineffective_setting_warnings(kubelet_options.config):
        log.warning(warning)
    app.adjust_oom_score(kubelet_options.config.oom_score_adj)
    process_title.hide_interpreter()
    return app.run(lambda stop: kubelet.serve(kubelet_options, stop))


if __name__ == "__main__":
    sys.exit(main())
