package config

// ReplicationPort is where a node answers other sites by default.
const ReplicationPort = "3347"

// Replication configures the port for other sites. It is open only while the cluster has a site or a token for
// one, and never on a witness.
type Replication struct {
	// Listen address for other sites; empty disables it. The port opens only while a site or pairing token exists, and
	// never on witnesses. A specific address is advertised exclusively. Nodes sharing a machine need different values.
	Address string `toml:"address"`
}

func checkReplicationAddress(c *Config) (string, string) {
	if c.Replication.Address == "" {
		return "", ""
	}
	problem, _ := checkHostPort(c.Replication.Address)
	return problem, `write it as ADDRESS:PORT, such as "[::]:3347"; with "" no other site can connect to this node`
}
