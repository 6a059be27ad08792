package sanlab

import (
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// The array's target and its credentials. The secret has characters that a configuration file could misread.
const (
	Target       = "iqn.2026-01.test.array:lun"
	User         = "node"
	Secret       = `a #b = "c" $d-1234`
	MutualUser   = "array"
	MutualSecret = "secret-of-the-array"
)

// Array is a lunard that serves one LUN at two portals.
type Array struct {
	*lab.Lunard
	API     *api.Client
	Host    *lab.Host
	Portals []string
}

// StartArray starts an array that requires CHAP.
func (s *Site) StartArray() *Array {
	host, err := s.Lab.KernelHost(s.Ctx, "array", 768, s.Network)
	labtest.Check(s.T, err)
	s.Shell(host, `truncate -s 4G "$1/disk"; losetup /dev/loop0 "$1/disk"`, lab.ScratchDir)
	a := &Array{Host: host}
	a.Lunard, err = s.Lab.Lunard(s.Ctx, lab.Config{
		Name: "array", Host: host, Address: host.Address(s.Network).String(), Portals: 2, Port: 3260,
		Extra: "[storage]\ndevices = [\"/dev/loop0\"]\n[engine]\nrings = 1\nbuffer_pool_mib = 32\n",
	})
	labtest.Check(s.T, err)
	a.API = api.NewClient(a.Socket)
	s.T.Cleanup(func() { // the nodes need their disks until they have stopped
		a.API.Close()
		labtest.Check(s.T, s.Stop())
	})
	for _, port := range a.Ports {
		a.Portals = append(a.Portals, fmt.Sprintf("%s:%d", a.Address, port))
	}
	_, err = a.ServeImage(s.Ctx, "/dev/loop0", "512MiB", Target)
	labtest.Check(s.T, err)
	_, err = a.CtlInput(s.Ctx, Secret+"\n", "target", "chap", Target, "--user", User)
	labtest.Check(s.T, err)
	_, err = a.CtlInput(s.Ctx, MutualSecret+"\n", "target", "chap", Target, "--user", MutualUser, "--mutual")
	labtest.Check(s.T, err)
	return a
}
