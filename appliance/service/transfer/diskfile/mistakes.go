package diskfile

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// wrongFileType is a kind of file that users take for a disk image.
type wrongFileType struct {
	what, hint string
	endings    string         // separated by spaces
	text       *regexp.Regexp // matches the start of the file; may be nil
}

func (m *wrongFileType) refuse(name string) error {
	return api.Errorf(api.Invalid, "%s cannot be imported: it is %s", name, m.what).WithHint("%s", m.hint)
}

var xva = &wrongFileType{
	what: "an XVA export of XCP-ng or XenServer", endings: ".xva",
	hint: "export the VM as an OVA instead, or each disk: xe vdi-export uuid=DISK format=vhd filename=DISK.vhd",
}

var container = &wrongFileType{
	what: "a container's archive, which has files but no disk",
	hint: "create an image, format it on a host, and restore the container there",
}

var mistakes = []*wrongFileType{
	{what: "a web page or a server's error message", hint: "download the image again, from its direct link",
		text: regexp.MustCompile(`(?i)\A\s*(<\?xml[^>]*>\s*)?<(!doctype html|html|Error>)`)},
	{what: "a Git LFS pointer", hint: "fetch the image first: git lfs pull",
		text: regexp.MustCompile(`\Aversion https://git-lfs`)},
	{what: "the definition of a libvirt VM", hint: "import the disks that `virsh domblklist VM` lists",
		text: regexp.MustCompile(`(?m)^<domain type=`)},
	{what: "the configuration of a Proxmox VM", hint: "import the disk whose path `pvesm path STORAGE:DISK` prints",
		text: regexp.MustCompile(`(?m)^(scsi|virtio|sata|ide)\d+: `)},
	{what: "a VMware VM's settings or state", hint: "import the VM's .vmdk file",
		endings: ".vmx .vmxf .vmtx .vmsd .vmsn .vmss .vmem .nvram"},
	{what: "a VirtualBox VM's settings", hint: "import the VM's .vdi or .vmdk file", endings: ".vbox .vbox-prev"},
	{what: "a Hyper-V VM's settings or state", hint: "import the .vhdx file in the folder 'Virtual Hard Disks'",
		endings: ".vmcx .vmrs .vmgs"},
	{what: "the manifest or certificate of an OVF", hint: "import the .ovf file", endings: ".mf .cert"},
	{what: "an index of Proxmox Backup Server", hint: "restore the disk first: proxmox-backup-client restore",
		endings: ".fidx"},
	{what: "a Veeam, Acronis or Macrium backup", hint: "restore the disk to a VHDX or VMDK with that program first",
		endings: ".vbk .vrb .tib .tibx .mrimg"},
	xva,
}

// recognizeMistake says what a file is that has been refused as a disk, or returns nil.
func recognizeMistake(name string, h fileHead) *wrongFileType {
	text, _ := decodeText(h)
	for _, m := range mistakes {
		if slices.Contains(strings.Fields(m.endings), strings.ToLower(filepath.Ext(name))) ||
			m.text != nil && !strings.Contains(text, "\x00") && m.text.MatchString(text) {
			return m
		}
	}
	return nil
}

var xvaBlock = regexp.MustCompile(`(^|/)Ref:\d+/\d{8,}$`)

// recognizeArchive says from the path of a member that an archive has no disk file, or returns nil.
func recognizeArchive(member string) *wrongFileType {
	switch {
	case xvaBlock.MatchString(member):
		return xva
	case member == "oci-layout", member == "etc/vzdump/pct.conf", strings.HasSuffix(member, "/layer.tar"):
		return container
	}
	return nil
}
