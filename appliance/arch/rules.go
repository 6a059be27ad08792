package arch

import "slices"

// Rules lists the limits that Check enforces.
type Rules struct {
	// Module is the module path, the prefix of our own import paths.
	Module string
	// Layers has a row per package. A row covers the folders below it that have no row of their own.
	Layers []Layer
	// LibraryUsers names, per outside module, the only folders that may import it.
	LibraryUsers map[string][]string
	// BannedNames are package names that say nothing about their subject.
	BannedNames []string
	// MaxFileLines and MaxFuncLines bound hand-written sources, tests excepted.
	MaxFileLines, MaxFuncLines int
	// MaxMainLines bounds each main.go below MainsUnder.
	MaxMainLines int
	MainsUnder   string
	// Exact makes a row without a folder, and an allowance that nobody uses, a violation.
	Exact bool
}

// Layer is one row of the table: a package, by its folder, and those of ours that it may import.
type Layer struct {
	Folder  string
	Imports []string
}

// Everything in Layer.Imports allows each package of the module.
const Everything = "*"

// sharedLayer may be imported by every other.
const sharedLayer = "internal"

// Lunar returns the rules of this repository.
func Lunar() Rules {
	return Rules{
		Module:       "lunar",
		Layers:       slices.Concat(dataLayers, applianceLayers, standaloneLayers),
		LibraryUsers: libraryUsers,
		BannedNames:  []string{"util", "utils", "common", "types", "helper", "helpers", "misc", "base", "lib"},
		MaxFileLines: 700,
		MaxFuncLines: 70,
		MaxMainLines: 50,
		MainsUnder:   "appliance/cmd",
		Exact:        true,
	}
}

// dataLayers lists the packages on the path of an I/O, from the bottom up.
var dataLayers = []Layer{
	{sharedLayer, nil},
	{"bpf", nil},
	{"datapath/device", nil},
	{"datapath/layout", nil},
	{"datapath/trace", nil},
	{"datapath/uring", nil},
	{"iscsi/pdu", nil},
	{"iscsi/scsi", nil},
	{"datapath/front", []string{"datapath/device"}},
	{"datapath/drbdmeta", []string{"datapath/device"}},
	{"datapath/md", []string{"datapath/device", "datapath/layout"}},
	{"datapath/protocol", []string{"datapath/layout"}},
	{"iscsi", []string{"iscsi/pdu", "iscsi/scsi"}},
	{"netft", []string{"bpf"}},
	{"datapath/filesystem", []string{"datapath/device", "datapath/layout", "datapath/protocol"}},
	{"datapath/readcache", []string{"datapath/layout"}},
	{"datapath/volume", []string{
		"datapath/device", "datapath/layout", "datapath/protocol", "datapath/readcache", "datapath/uring",
	}},
	{"datapath/wire/nbd", []string{"datapath/layout", "datapath/protocol"}},
	{"datapath/wire/wiretest", nil},
	{"datapath/gate/link", []string{"datapath/wire/nbd", "datapath/wire/wiretest"}},
	{"datapath/gate/copyserver", []string{
		"datapath/device", "datapath/gate/link", "datapath/uring", "datapath/wire/nbd", "datapath/wire/wiretest",
	}},
	{"datapath/gate/machine", []string{"datapath/layout"}},
	{"datapath/gate", []string{
		"datapath/device", "datapath/gate/copyserver", "datapath/gate/link", "datapath/gate/machine", "datapath/md",
		"datapath/wire/nbd",
	}},
	{"datapath/gate/gateproc", []string{
		"datapath/device", "datapath/gate", "datapath/gate/copyserver", "datapath/gate/link", "datapath/gate/machine",
		"datapath/md", "datapath/wire/nbd",
	}},
	{"datapath/wire/mux", []string{
		"datapath/layout", "datapath/protocol", "datapath/uring", "datapath/wire/nbd", "datapath/wire/wiretest",
	}},
	{"datapath/coordinator", []string{
		"datapath/device", "datapath/filesystem", "datapath/layout", "datapath/protocol", "datapath/readcache",
		"datapath/uring",
	}},
	{"datapath/wire", []string{"datapath/layout", "datapath/protocol", "datapath/wire/nbd", "datapath/wire/wiretest"}},
}

// applianceLayers lists the floors of the programs, from the bottom up.
var applianceLayers = []Layer{
	{"appliance/api", nil},
	{"appliance/arch", nil},
	{"appliance/docs", nil},
	{"appliance/internal", []string{"appliance/api"}},
	{"appliance/internal/volumesetting", []string{"appliance/api", "datapath/protocol"}},
	{"appliance/config", []string{"appliance/internal"}},
	{"appliance/machine", []string{"appliance/api", "appliance/internal", "iscsi/pdu"}},
	{"appliance/cluster", []string{"appliance/config", "appliance/internal", "appliance/internal/volumesetting"}},
	{"appliance/node", []string{
		"appliance/api", "appliance/cluster", "appliance/config", "appliance/internal", "appliance/node/fence/guard",
		"datapath/coordinator", "datapath/device", "datapath/filesystem", "datapath/layout", "datapath/protocol",
		"datapath/trace", "datapath/uring", "datapath/volume", "datapath/wire", "datapath/wire/mux", "datapath/wire/nbd",
		"appliance/node/mirror/convert", "appliance/node/mirror/raid", "datapath/drbdmeta", "datapath/front",
		"datapath/gate", "datapath/gate/gateproc", "datapath/gate/link", "datapath/gate/machine", "datapath/md",
		"datapath/readcache", "iscsi", "iscsi/pdu", "iscsi/scsi", "netft",
	}},
	{"appliance/node/mirror/convert", []string{
		"appliance/cluster", "datapath/device", "datapath/drbdmeta", "datapath/md",
	}},
	{"appliance/node/mirror/raid", []string{"appliance/api", "appliance/cluster", "datapath/gate/machine", "datapath/md"}},
	{"appliance/service", []string{
		"appliance/api", "appliance/cluster", "appliance/config", "appliance/internal", "appliance/machine", "appliance/node",
		"appliance/node/fence/guard", "appliance/service/backup/encryption", "appliance/service/transfer/diskfile",
		"appliance/node/mirror/raid", "bpf", "datapath/drbdmeta", "datapath/gate/gateproc", "datapath/md",
		"datapath/coordinator", "datapath/device", "datapath/filesystem", "datapath/layout", "datapath/protocol",
		"datapath/trace", "datapath/uring", "datapath/volume", "datapath/wire/nbd", "iscsi", "iscsi/scsi", "netft",
		"appliance/internal/volumesetting", "datapath/readcache",
	}},
	{"appliance/control", []string{
		"appliance/api", "appliance/cluster", "appliance/config", "appliance/docs", "appliance/internal",
		"appliance/node", "appliance/service", "appliance/service/transfer/diskfile", "datapath/device",
		"appliance/internal/volumesetting",
	}},
	{"appliance/daemon", []string{Everything}},
	{"appliance/cmd/lunard", []string{"appliance/daemon"}},
	{"appliance/test", []string{Everything}},
	{"appliance/test/bench", []string{"appliance/api", "appliance/test", "datapath/device", "datapath/filesystem"}},
}

// standaloneLayers lists what runs outside lunard's main process, and must not depend on it.
var standaloneLayers = []Layer{
	{"appliance/node/fence/guard", []string{"datapath/device", "datapath/gate/gateproc", "datapath/md"}},
	{"appliance/service/backup/encryption", nil},
	{"appliance/service/clusterfs/publish", nil},
	{"appliance/service/transfer/diskfile", []string{"appliance/api", "appliance/internal", "datapath/wire/nbd"}},
	{"appliance/cmd/lunarctl", []string{
		"appliance/api", "appliance/internal", "appliance/machine", "appliance/service/clusterfs/publish",
		"appliance/service/backup/encryption", "appliance/service/transfer/diskfile", "datapath/filesystem",
		"appliance/internal/volumesetting",
	}},
	{"integrations/csi/host", nil},
	{"integrations/csi/driver", []string{"appliance/api", "integrations/csi/host"}},
	{"integrations/csi/cmd/lunar-csi", []string{"appliance/api", "integrations/csi/driver"}},
}

// libraryUsers keeps etcd off the path of an I/O, and each library behind the package that wraps it.
var libraryUsers = map[string][]string{
	"go.etcd.io/etcd": {
		"appliance/cluster/elections", "appliance/cluster/etcd", "appliance/cluster/etcdtest",
		"appliance/cluster/members", "appliance/cluster/records", "appliance/cluster/store",
	},
	"github.com/hanwen/go-fuse": {
		"appliance/service/clusterfs", "appliance/test", "datapath/device",
	},
	"github.com/santhosh-tekuri/jsonschema":  {"appliance/test"},
	"github.com/container-storage-interface": {"appliance/test", "integrations/csi/driver"},
	"github.com/kubernetes-csi":              {"appliance/test"},
	"github.com/onsi":                        {"appliance/test"},
	"k8s.io":                                 {},
	"github.com/cilium/ebpf":                 {"bpf"},
	"github.com/vishvananda/netlink":         {"appliance/machine/netconfig", "datapath/device/nbddev", "netft"},
	"github.com/pawelgaczynski/giouring":     {"datapath/uring"},
	"github.com/coreos/go-oidc":              {"appliance/control/web/openid"},
	"github.com/emersion/go-smtp":            {"appliance/service/alerts/alerttest"},
	"github.com/yuin/goldmark/v2":            {"appliance/control/web/manual"},
	"github.com/ulikunitz/xz":                {"appliance/service/transfer/diskfile"},
	"github.com/spf13/cobra":                 {"appliance/cmd/lunarctl"},
	"github.com/prometheus/client_golang":    {"appliance/internal/metrics"},
}
