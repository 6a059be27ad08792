package sanlab

import (
	"fmt"
	"os"
	"path/filepath"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// The credentials of each BMC.
const (
	BMCUser     = "admin"
	BMCPassword = "correct-horse=7"
)

// BMC is OpenIPMI's simulator.
type BMC struct {
	*lab.Process
	Address     string
	RequestFile string // exists once the BMC was told to cut the power
	OffFile     string // while it exists, the BMC reports that the power is off
}

// StartBMC starts a BMC on a port of the lab's own address.
func (s *Site) StartBMC(port int, uuid string) *BMC {
	dir, err := os.MkdirTemp(s.Lab.Dir, "bmc")
	labtest.Check(s.T, err)
	ip := s.Network.Address(254)
	b := &BMC{Address: fmt.Sprintf("%s:%d", ip, port), RequestFile: dir + "/request", OffFile: dir + "/off"}
	for name, text := range map[string]string{
		"power": fmt.Sprintf(`#!/bin/sh
case "$*" in
"get power") if [ -e %s ]; then echo power:0; else echo power:1; fi ;;
"set power 0") : >%s ;;
*) exit 1 ;;
esac
`, b.OffFile, b.RequestFile),
		"lan.conf": fmt.Sprintf("name \"bmc\"\nset_working_mc 0x20\nstartlan 1\naddr %s %d\npriv_limit admin\n"+
			"allowed_auths_admin md5\nguid %s\nendlan\nchassis_control \"%s/power\"\nuser 2 true %q %q admin 10 md5\n",
			ip, port, uuid, dir, BMCUser, BMCPassword),
		"commands": "mc_setbmc 0x20\nmc_add 0x20 0 no-device-sdrs 1 1 1 0x80 1 1\nmc_enable 0x20\n",
	} {
		labtest.Check(s.T, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700))
	}
	b.Process, err = s.Lab.Start("ipmi_sim", "-n", "-c", dir+"/lan.conf", "-f", dir+"/commands", "-s", dir)
	labtest.Check(s.T, err)
	s.T.Cleanup(b.Kill)
	eventually.True(s.T, "the BMC listens", func() bool {
		out, err := lab.Run(s.Ctx, "ss", "-Huln", "src", b.Address)
		return err == nil && out != ""
	})
	return b
}
