// Package metrics serves a node's Prometheus metrics. It reads their values at each scrape, as one
// Stats, so nothing else depends on Prometheus.
//
// A new metric needs a field in Stats, and a descriptor in collector.go, commands.go, health.go, mirrors.go,
// networks.go, replicas.go or state.go. Its name is a promise. `make reference` writes its row in
// docs/reference/metrics.md from the help text and the comment above the descriptor, whose links are relative to
// that page.
package metrics
