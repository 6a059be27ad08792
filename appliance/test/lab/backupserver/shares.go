package backupserver

import (
	"fmt"
	"testing"

	"lunar/appliance/api"
)

// StartNFS exports /backups by NFS 4. It also exports /squashed with root squash, /readonly, and /v3 by NFS 3 only.
// It needs its own network namespace for rpcbind, and a TMPDIR on a disk.
func StartNFS(t testing.TB, address string) *Server {
	t.Helper()
	s := newServer(t, address, "ganesha.nfsd")
	s.spec.DestinationSettings = api.DestinationSettings{Type: api.DestinationNFS, Share: "/backups"}
	config := fmt.Sprintf(`NFS_CORE_PARAM { Bind_Addr = %s; NFS_Port = %s; Protocols = 3, 4; Mount_Path_Pseudo = true;
	Enable_NLM = false; Enable_RQUOTA = false; }
NFSV4 { Graceless = true; Lease_Lifetime = 20; Only_Numeric_Owners = true; RecoveryRoot = "/run/ganesha"; }
NFS_KRB5 { Active_krb5 = false; }
EXPORT_DEFAULTS { Access_Type = RW; Squash = No_Root_Squash; SecType = sys; Protocols = 4; }
`, s.host, s.port)
	for i, export := range []struct{ name, options string }{
		{"backups", ""}, {"squashed", "Squash = Root_Squash;"},
		{"readonly", "Access_Type = RO;"}, {"v3", "Protocols = 3;"},
	} {
		config += fmt.Sprintf("EXPORT { Export_Id = %d; Path = %q; Pseudo = /%s; %s FSAL { Name = VFS; } }\n",
			i+1, s.folder("data/"+export.name), export.name, export.options)
	}
	s.write("ganesha.conf", config)
	s.start(`mkdir /run/ganesha /run/rpcbind; rpcbind; ganesha.nfsd -F -f "$PWD/ganesha.conf" -L STDERR`)
	return s
}

// StartSMB serves the shares "backups" and "readonly".
func StartSMB(t testing.TB, address string) *Server {
	t.Helper()
	return startSMB(t, address, "default")
}

// StartSMBWithoutEncryption is StartSMB for a server that does not offer encryption.
func StartSMBWithoutEncryption(t testing.TB, address string) *Server {
	t.Helper()
	return startSMB(t, address, "off")
}

func startSMB(t testing.TB, address, encryption string) *Server {
	t.Helper()
	s := newServer(t, address, "smbd")
	s.spec.DestinationSettings = api.DestinationSettings{Type: api.DestinationSMB, Share: "backups", User: "root"}
	s.spec.Secret = "s3cret with=signs"
	config := fmt.Sprintf(`[backups]
path = %s
read only = no
[readonly]
path = %[1]s
[global]
interfaces = %s
bind interfaces only = yes
smb ports = %s
server smb encrypt = %s
netbios name = backupserver
disable netbios = yes
multicast dns register = no
load printers = no
log file = /run/samba/log
`, s.Dir, s.host, s.port, encryption)
	for _, setting := range []string{"private dir", "lock directory", "state directory", "cache directory"} {
		config += setting + " = /run/samba\n"
	}
	s.write("smb.conf", config)
	s.start(`mkdir /run/samba; printf '%s\n' "$1" "$1" | smbpasswd -c smb.conf -s -a root
smbd -F --no-process-group --debug-stdout -s "$PWD/smb.conf"`, s.spec.Secret)
	return s
}
