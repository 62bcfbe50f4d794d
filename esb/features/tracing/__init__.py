"""Spans for an OpenTelemetry receiver (`[bus.tracing]`)."""
