"""A node's metrics, clocks and tracing spans. No decision of a node depends on the metrics.

- ``metrics`` has the counters, the histograms, the utilization and the time series of the last minutes.
- ``measures`` holds a node's metrics, contributes to reports and the status, and emits events for the application.
- ``catching_up`` tracks the members that lag behind, and estimates their remaining time.
- ``clocks`` has the offsets of the members' wall clocks, the log time, and the clock for deadlines.
- ``tracing`` creates OpenTelemetry spans.
- ``releases`` reads and compares the releases of the project that the members have installed.
"""
