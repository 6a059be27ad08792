package config

import "time"

// Alerts sets the pace of alerts. Their receivers are stored in the cluster.
type Alerts struct {
	// How long a problem must last before an alert, 1s–1h. Other alert timings scale with it. Cluster-wide.
	Delay Duration `toml:"delay"`
}

func checkAlertDelay(c *Config) (string, string) {
	return durationRange(c.Alerts.Delay, time.Second, time.Hour)
}
