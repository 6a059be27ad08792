package tiers

// longMinutes estimates the duration of each part of the tier Long on two cores, without setupCosts. The figures come
// from configured run times and from the intervals in which earlier runs finished groups of parts. They are no
// measurements. The runner measures each part in `make full`, and then prefers its measurement.
var longMinutes = map[string]int{
	"aging-workload": 4, "aging-holes": 3, "aging-healed": 4, "aging-beside": 25, "aging-first": 15, "aging-many": 2,
	"aging-increment": 4, "aging-counts": 4, "aging-growth": 5,
	"aging-counts-first": 1, "aging-counts-many": 2, "aging-counts-growth": 4,
	"alert": 5, "api": 2,
	"backup": 30, "backup-full-disk": 2, "backup-seeds": 5,
	"bars-unit": 8, "bars-e2e": 10, "bars-web": 4,
	"chart": 2, "cluster": 25, "cluster-failover": 8, "csi-outages": 15, "daytwo": 10,
	"disk-errors": 120, "disk-errors-chains": 25,
	"fence-deaths": 4, "fence-proofs": 4, "fence-seeds": 2, "fence-mutants": 2, "fence-bmc": 4, "fence-lio": 4,
	"fuzz": 38, "guest-commands": 8, "guest-tools": 10, "hypervisors": 6,
	"image-machines": 25, "image-from-release": 10, "image-faults": 30, "imports": 3,
	"install-browser": 15, "install-destinations": 10, "install-iso": 25,
	"kubernetes": 20, "libvirt": 4, "limits": 8,
	"maintenance": 15, "maintenance-seeds": 2, "maintenance-machines": 75, "maintenance-clock": 1, "members": 10,
	"mirror-md-trixie": 4, "mirror-package": 5, "mirror-conversion": 14, "mirror-daytwo-trixie": 20,
	"mirror-trixie-conversion": 14,
	"mirror-seeds":             4, "mirror-mutants": 6, "mirror-faults": 20, "mirror-daytwo": 40, "mirror-services": 10,
	"mirror-image": 25, "mirror-model": 7, "mirror-torture": 7, "mirror-faults-trixie": 20, "mirror-soak-trixie": 14,
	"model-sectors": 20, "model-mutants": 4, "model-mux-mutants": 3, "model-cache-mutants": 6, "model-moves": 15,
	"move": 20, "move-seeds": 4, "move-mutants": 3,
	"namespace": 25, "namespace-speed": 3, "networks": 20, "node-network": 6, "node-network-seeds": 2,
	"outages": 75, "own-kernels": 20, "pauses": 20, "proxmox": 15, "readme": 5,
	"release-packages": 15, "release-directory": 15, "repair": 15, "repair-online": 6,
	"replication": 40, "replication-model": 30, "replication-seeds": 8,
	"san-paths": 22, "san-connect": 8, "san-ext4": 5,
	"scale": 30, "scale-mutants": 2, "scale-limits": 6, "scale-counts": 10,
	"size": 90, "size-counts": 25, "torture": 12, "trace": 4,
}

// reducedMinutes estimates the parts that repeat a fault, with reducedRuns in place of their own LUNAR_RUNS.
var reducedMinutes = map[string]int{
	"cluster": 15, "cluster-failover": 3, "fence-deaths": 1, "fence-proofs": 1, "repair": 8,
}

const reducedRuns = "LUNAR_RUNS=3"

// Reduce returns the step as `make full` runs it without ALL=1, which repeats faults less often.
func (s Step) Reduce() Step {
	minutes, ok := reducedMinutes[s.Name]
	if !ok || s.Reduced {
		return s
	}
	part := *s.Part
	part.Reduced = true
	part.Env += " " + reducedRuns // the last setting of a variable counts
	part.Seconds = minutes * 60
	return Step{&part, s.Run}
}
