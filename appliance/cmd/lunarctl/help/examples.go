package help

// Examples holds each command's examples for the help and the manual pages. TestExamples parses
// them.
var Examples = map[string]string{
	"lunarctl": `lunarctl volume add /dev/sdb --name Volume1 --format xfs
lunarctl image create Volume1/vm1.img --size 100G
lunarctl target create iqn.2026-01.example:vms --allow iqn.1993-08.org.debian:01:host1
lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img
lunarctl status`,
	"status": `lunarctl status
lunarctl status --json`,
	"version": "lunarctl version",
	"log": `lunarctl log
lunarctl log --since 2h
lunarctl log -n 20 --follow --volume Volume1`,
	"top": `lunarctl top
lunarctl top --once --by latency --limit 5`,

	"job list":   "lunarctl job list --all",
	"job show":   "lunarctl job show 9f2c41d07be3a655",
	"job wait":   "lunarctl job wait 9f2c41d07be3a655",
	"job cancel": "lunarctl job cancel 9f2c41d07be3a655",

	"token create":   "lunarctl token create pve --role operator --volume Volume1 --folder san >pve.token",
	"token list":     "lunarctl token list",
	"token revoke":   "lunarctl token revoke pve",
	"token endpoint": "lunarctl token endpoint --pem >lunar.pem",
	"profile set":    "lunarctl profile set lab --server https://n1:9443 --fingerprint 9F86D0 --token-file lab.token",
	"profile list":   "lunarctl profile list",
	"profile remove": "lunarctl profile remove lab",

	"site token": `lunarctl site token main --allow Volume1/main --keep '24 hourly, 7 daily' >site.token
lunarctl site token main --allow Volume1 --address dr.example.org   # behind NAT`,
	"site pair": "lunarctl site pair dr <site.token",
	"site list": "lunarctl site list",
	"site show": "lunarctl site show dr",
	"site set": `lunarctl site set main --allow Volume1/main --allow Volume2
lunarctl site set dr --address 203.0.113.7`,
	"site remove": "lunarctl site remove dr",

	"history image":    "lunarctl history image --since 9h --until 7h\nlunarctl history image Volume1/vm1.img",
	"history volume":   "lunarctl history volume --since 30d",
	"history host":     "lunarctl history host --by iops",
	"history capacity": "lunarctl history capacity",

	"alert problems":    "lunarctl alert problems",
	"alert acknowledge": "lunarctl alert acknowledge volume/Volume1/space --comment ticket-4711",
	"alert mute":        "lunarctl alert mute host-paths --for 4h",
	"alert unmute":      "lunarctl alert unmute host-paths",
	"alert silences":    "lunarctl alert silences",

	"alert add": `lunarctl alert add chat --type slack <url.txt
lunarctl alert add ops --type mail --smtp mail.example.org --from lunar@example.org --to ops@example.org --user lunar <password.txt`,
	"alert list":   "lunarctl alert list",
	"alert test":   "lunarctl alert test ops",
	"alert remove": "lunarctl alert remove ops",

	"volume add": `lunarctl volume add /dev/disk/by-id/scsi-36001405abcdef --name Volume1 --format xfs
lunarctl volume add /dev/sdb                # keeps the XFS or ext4 that is there
lunarctl volume add node1:/dev/nvme1n1 node2:/dev/nvme1n1 --name Volume2 --format xfs`,
	"volume mirror add":    "lunarctl volume mirror add Volume1 node3:/dev/nvme1n1",
	"volume mirror remove": "lunarctl volume mirror remove Volume1 node2",
	"volume mirror use":    "lunarctl volume mirror use Volume1 node2 --accept-loss",
	"volume mirror verify": "lunarctl volume mirror verify Volume1",
	"volume mirror limit":  "lunarctl volume mirror limit Volume1 200MiB",

	"volume mirror replace":        "lunarctl volume mirror replace Volume1 node2:/dev/nvme2n1",
	"volume mirror cancel-replace": "lunarctl volume mirror cancel-replace Volume1",

	"volume approve":  "lunarctl volume approve Volume1",
	"volume list":     "lunarctl volume list",
	"volume show":     "lunarctl volume show Volume1",
	"volume rename":   "lunarctl volume rename Volume1 Fast",
	"volume move":     "lunarctl volume move Volume1 --to node2",
	"volume redirect": "lunarctl volume redirect Volume1 on",
	"volume online":   "lunarctl volume online Volume1",
	"volume grow":     "lunarctl volume grow Volume1\nlunarctl volume grow Volume1 --auto on",
	"volume offline":  "lunarctl volume offline Volume1",
	"volume set": "lunarctl volume set Volume1 --allow-unfenced on\nlunarctl volume set Volume1 --allocation-unit 16KiB\n" +
		"lunarctl volume set Volume1 --snapshot-format reflink\n" +
		"lunarctl volume set Volume1 --auto-defragment 50MiB",
	"volume replace": "lunarctl volume replace Volume1 /dev/disk/by-id/scsi-36001405fedcba",
	"volume eject":   "lunarctl volume eject Volume1",
	"volume repair": `lunarctl volume repair Volume1 --check-only
lunarctl volume repair Volume1 --trim --defragment Volume1/vm1.img`,

	"image create": `lunarctl image create Volume1/vm1.img --size 100G
lunarctl image create Volume1/db.img --size 1.5TiB --thick`,
	"image list": `lunarctl image list
lunarctl image list Volume1`,
	"image show": "lunarctl image show Volume1/vm1.img",
	"image resize": `lunarctl image resize Volume1/vm1.img --size 200GiB
lunarctl image resize Volume1/vm1.img --size +50G`,
	"image rename": "lunarctl image rename Volume1/vm1.img Volume1/web/www.img",
	"image clone": `lunarctl image clone Volume1/vm1.img Volume1/vm2.img
lunarctl image clone Volume1/vm1.img@monday Volume1/vm1-monday.img`,
	"image move": `lunarctl image move Volume1/vm1.img Volume2/ --dry-run
lunarctl image move Volume1/vm1.img Volume2/vms/ --bandwidth 100MiB
lunarctl image move Volume1/vm1.img --cancel`,
	"image moves": "lunarctl image moves Volume1 --all",
	"volume drain": `lunarctl volume drain Volume1 --dry-run
lunarctl volume drain Volume1 --to Volume2 --to Volume3`,
	"image recovered": "lunarctl image recovered Volume1",
	"image recover": `lunarctl image recover Volume1
lunarctl image recover Volume1/lost+found/1043 Volume1/vm1.img`,
	"image delete": "lunarctl image delete Volume1/vm1.img --force",
	"image hook": `lunarctl image hook Volume1/vm1.img --agent /run/qga-vm1.sock
lunarctl image hook Volume1/db.img --before 'systemctl stop db' --after 'systemctl start db'
lunarctl image hook Volume1/db.img --test`,
	"image limit": `lunarctl image limit Volume1/vm1.img --iops 2000 --bandwidth 100MiB --burst 10s
lunarctl image limit Volume1/test/ --iops 500
lunarctl image limit Volume1/test/db.img --exempt
lunarctl image limit Volume1/vm1.img --clear`,
	"image limits": "lunarctl image limits Volume1",
	"image import": `lunarctl image import vm1.vhdx Volume1/vm1.img
lunarctl image import appliance.ova Volume1/data.img --disk 2
ssh old-host cat /dev/vg/vm1 | lunarctl image import - Volume1/vm1.img --size 100GiB
zstdcat vm1.raw.zst | lunarctl image import - Volume1/vm1.img --size 107374182400`,
	"image export": `lunarctl image export Volume1/vm1.img vm1.qcow2
lunarctl image export Volume1/vm1.img@monday vm1-monday.vhdx
lunarctl image export Volume1/vm1.img - | restic backup --stdin --stdin-filename vm1.img`,

	"snapshot create": `lunarctl snapshot create Volume1/vm1.img Volume1/vm2.img --name monday
lunarctl snapshot create Volume1                  # all its images`,
	"snapshot list": "lunarctl snapshot list Volume1",
	"snapshot delete": `lunarctl snapshot delete Volume1/vm1.img@monday
lunarctl snapshot delete Volume1@monday --force   # of all its images`,
	"snapshot diff":    "lunarctl snapshot diff Volume1/vm1.img@monday Volume1/vm1.img@tuesday",
	"snapshot convert": "lunarctl snapshot convert Volume1",
	"snapshot measure": "lunarctl snapshot measure Volume1",
	"snapshot revert":  "lunarctl snapshot revert Volume1/vm1.img@monday --force",

	"backup run": `lunarctl backup run Volume1 --to /mnt/backup --keep '7 daily, 4 weekly'
lunarctl backup run Volume1 --to rclone:offsite:lunar`,
	"backup destination add": `lunarctl backup destination add nas nas.example.org:/srv/backups --passphrase-file key.txt
lunarctl backup destination add files //files.example.org/backups --user lunar <password.txt
lunarctl backup destination add offsite https://s3.example.org/backups --user ACCESSKEY <secret-key.txt`,
	"backup destination list":   "lunarctl backup destination list",
	"backup destination test":   "lunarctl backup destination test nas",
	"backup destination purge":  "lunarctl backup destination purge nas",
	"backup destination remove": "lunarctl backup destination remove nas",

	"backup points": "lunarctl backup points Volume1 --from /mnt/backup",
	"backup restore": `lunarctl backup restore Volume1 --from /mnt/backup --dry-run
lunarctl backup restore Volume1/vm1.img --from /mnt/backup --point 2026-01-31
lunarctl backup restore Volume1/vm1.img --from /mnt/backup --in-place`,
	"backup delete": "lunarctl backup delete Volume1/old.img --from /mnt/backup --dry-run",
	"backup prune":  "lunarctl backup prune Volume1 --from /mnt/backup --keep '7 daily' --dry-run",
	"backup begin": `lunarctl backup begin Volume1 --snapshot tuesday --since monday
lunarctl backup begin Volume1 --image Volume1/vm1.img --listen 192.0.2.10:10810 --keys keys`,
	"backup verify": `lunarctl backup verify --from /mnt/backup
lunarctl backup verify Volume1 --from /mnt/backup --read 10%`,
	"backup pin":      "lunarctl backup pin Volume1 --from /mnt/backup --point 2026-01-31",
	"backup unpin":    "lunarctl backup unpin Volume1 --from /mnt/backup --point 2026-01-31",
	"backup map":      "lunarctl backup map Volume1/db.img --from /mnt/backup --allow iqn.1993-08.org.debian:01:host1",
	"backup unmap":    "lunarctl backup unmap 5f0c2a9e41d7b386",
	"backup mappings": "lunarctl backup mappings",
	"backup exempt":   "lunarctl backup exempt Volume1/swap.img",
	"backup end":      "lunarctl backup end Volume1",
	"backup list":     "lunarctl backup list",

	"schedule create": `lunarctl schedule create hourly snapshot Volume1 --when hourly --keep '24 hourly, 7 daily, 4 weekly'
lunarctl schedule create nightly backup Volume1/web Volume1/db.img --when 02:30 --keep '7 daily' --to /mnt/backup
lunarctl schedule create proof verify Volume1 --when 06:00 --to /mnt/backup --read 10%
lunarctl schedule create db database --when daily --keep '14 daily' --to /mnt/backup --encrypt
lunarctl schedule create trim trim Volume1 --when 'sun 04:00'`,
	"schedule list":   "lunarctl schedule list",
	"schedule set":    "lunarctl schedule set nightly --when 'mon-fri 22:00'",
	"schedule show":   "lunarctl schedule show nightly",
	"schedule run":    "lunarctl schedule run nightly",
	"schedule pause":  "lunarctl schedule pause nightly",
	"schedule resume": "lunarctl schedule resume nightly",
	"schedule delete": "lunarctl schedule delete nightly",

	"replica create": `lunarctl replica create vms Volume1 --site north --to Volume1/south --every 5m
lunarctl replica create shop Volume1/web Volume1/db.img --site north --to Volume2 --bandwidth 10MiB --paused`,
	"replica list":   "lunarctl replica list",
	"replica show":   "lunarctl replica show vms",
	"replica set":    "lunarctl replica set vms --keep '24 hourly, 14 daily'\nlunarctl replica set vms --bandwidth 0",
	"replica run":    "lunarctl replica run vms",
	"replica pause":  "lunarctl replica pause vms",
	"replica resume": "lunarctl replica resume vms",
	"replica seed":   "lunarctl replica seed shop --from /mnt/carried",
	"replica test": `lunarctl replica test vms --allow iqn.1993-08.org.debian:01:drill
lunarctl replica test vms --end`,
	"replica failover": "lunarctl replica failover vms\nlunarctl replica failover vms --unplanned --new-identity",
	"replica pin":      "lunarctl replica pin vms 1.2.f487a81f",
	"replica unpin":    "lunarctl replica unpin vms 1.2.f487a81f",
	"replica verify":   "lunarctl replica verify vms",
	"replica confirm":  "lunarctl replica confirm vms",
	"replica release":  "lunarctl replica release vms",
	"replica delete":   "lunarctl replica delete vms",

	"target create": "lunarctl target create iqn.2026-01.example:vms --allow iqn.1993-08.org.debian:01:host1",
	"target list":   "lunarctl target list",
	"target show":   "lunarctl target show iqn.2026-01.example:vms",
	"target delete": "lunarctl target delete iqn.2026-01.example:vms",
	"target map": `lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img
lunarctl target map iqn.2026-01.example:vms Volume1/vm1.img@monday --lun 7
lunarctl target map iqn.2026-01.example:vms Volume1/old.img --naa naa.6001405a1b2c3d4e5f60718293a4b5c6 --serial a1b2c3d4`,
	"target unmap": "lunarctl target unmap iqn.2026-01.example:vms Volume1/vm1.img",
	"target allow": `lunarctl target allow iqn.2026-01.example:vms iqn.1993-08.org.debian:01:host1
lunarctl target allow iqn.2026-01.example:vms all`,
	"target restrict": "lunarctl target restrict iqn.2026-01.example:vms",
	"target offer": `lunarctl target offer iqn.2026-01.example:vms --count 4
lunarctl target offer iqn.2026-01.example:vms --nodes node1,node2
lunarctl target offer iqn.2026-01.example:vms --all`,
	"target chap": `lunarctl target chap iqn.2026-01.example:vms --user host1 <secret.txt
lunarctl target chap iqn.2026-01.example:vms --remove`,
	"session list": "lunarctl session list",
	"session end":  "lunarctl session end iqn.1993-08.org.debian:01:host1 --node node2",

	"node machine":   "lunarctl node machine node2",
	"node reboot":    "lunarctl node reboot node2",
	"update start":   "lunarctl update start lunar-VERSION.lunar --wait",
	"update status":  "lunarctl update status",
	"update cancel":  "lunarctl update cancel",
	"update resume":  "lunarctl update resume --wait",
	"support bundle": "lunarctl support bundle support.tar.gz\nlunarctl support bundle node2.tar.gz --node node2",

	"host create":             "lunarctl host create pve1 --initiator iqn.1993-08.org.debian:01:pve1",
	"host set":                "lunarctl host set pve1 --add iqn.1993-08.org.debian:01:hba2",
	"host chap":               "lunarctl host chap pve1 --user pve1 <secret.txt",
	"host map":                "lunarctl host map pve1 Volume1/vm1.img",
	"host unmap":              "lunarctl host unmap pve1 Volume1/vm1.img",
	"host instructions":       "lunarctl host instructions pve1 --os proxmox",
	"host delete":             "lunarctl host delete pve1",
	"host-group create":       "lunarctl host-group create pve --host pve1,pve2,pve3",
	"host-group set":          "lunarctl host-group set pve --add pve4",
	"host-group chap":         "lunarctl host-group chap pve --user pve <secret.txt",
	"host-group map":          "lunarctl host-group map pve Volume1/vm1.img",
	"host-group unmap":        "lunarctl host-group unmap pve Volume1/vm1.img",
	"host-group instructions": "lunarctl host-group instructions pve --os proxmox",
	"host-group delete":       "lunarctl host-group delete pve",
	"host-group list":         "lunarctl host-group list",
	"host-group show":         "lunarctl host-group show pve",

	"host list":         "lunarctl host list",
	"host show":         "lunarctl host show iqn.1993-08.org.debian:01:host1",
	"host forget-paths": "lunarctl host forget-paths iqn.1993-08.org.debian:01:host1",
	"node forget-paths": "lunarctl node forget-paths n2",

	"node network show": "lunarctl node network show n1",
	"node network set": "lunarctl node network set n1 eno1 --address 192.0.2.10/24 --gateway 192.0.2.1\n" +
		"lunarctl node network set n1 bond0 --bond lacp --members eno2,eno3 --mtu 9000\n" +
		"lunarctl node network set n1 san --vlan 20 --parent bond0 --address 198.51.100.10/24",
	"node network remove":   "lunarctl node network remove n1 bond0",
	"node network servers":  "lunarctl node network servers n1 --dns 192.0.2.53 --ntp 192.0.2.123",
	"node network apply":    "lunarctl node network apply n1 network.json",
	"node network confirm":  "lunarctl node network confirm n1",
	"node network rollback": "lunarctl node network rollback n1",

	"cluster init":     "lunarctl cluster init\nlunarctl cluster init --tokens 2",
	"cluster status":   "lunarctl cluster status",
	"cluster token":    "lunarctl cluster token --life 10m",
	"cluster join":     "lunarctl cluster join 192.0.2.10 --token TOKEN",
	"cluster leave":    "lunarctl cluster leave",
	"cluster shutdown": "lunarctl cluster shutdown --force --power-off",
	"cluster validate": "lunarctl cluster validate",
	"cluster save": `lunarctl cluster save /root/cluster-2026-01-31 --passphrase-file passphrase.txt
lunarctl cluster save - --unencrypted | gpg --encrypt -r ops >cluster.gpg`,
	"cluster restore": `lunarctl cluster restore /root/cluster-2026-01-31 --passphrase-file passphrase.txt
lunarctl cluster restore newest --from /mnt/backup`,
	"node list":    "lunarctl node list",
	"node show":    "lunarctl node show node2",
	"node drain":   "lunarctl node drain node2",
	"node resume":  "lunarctl node resume node2",
	"node fence":   "lunarctl node fence node2 --test\nlunarctl node fence node2",
	"node evict":   "lunarctl node evict node2",
	"network list": "lunarctl network list",
	"network set":  "lunarctl network set Network1 --role cluster-and-client --metric 1000",

	"trace io": `lunarctl trace io --for 10s
lunarctl trace io --volume Volume1 --slowest 3`,
	"trace heartbeat": "lunarctl trace heartbeat --for 10s",

	"api enable":            "lunarctl api enable\nlunarctl api enable --address 192.0.2.10:8443",
	"api disable":           "lunarctl api disable",
	"node rename":           "lunarctl node rename lunar-3fa91c node1",
	"web setup on":          "lunarctl web setup on",
	"web setup off":         "lunarctl web setup off",
	"web setup status":      "lunarctl web setup status",
	"web one-time-password": "lunarctl web one-time-password",

	"node san show": "lunarctl node san show --all",
	"node san connect": `lunarctl node san connect array1 --portal 192.0.2.50,198.51.100.50 --user lunar --all
lunarctl node san connect flash --protocol nvme-tcp --portal 192.0.2.60`,
	"node san disconnect": "lunarctl node san disconnect array1 --node n2",
	"node san rescan":     "lunarctl node san rescan --all",

	"node fence-device list":   "lunarctl node fence-device list",
	"node fence-device set":    "lunarctl node fence-device set n2 --address 192.0.2.102 --user admin",
	"node fence-device test":   "lunarctl node fence-device test n2",
	"node fence-device remove": "lunarctl node fence-device remove n2",

	"web enable":      "lunarctl web enable\nlunarctl web enable --address 127.0.0.1:9443",
	"web disable":     "lunarctl web disable",
	"web status":      "lunarctl web status",
	"web user add":    "lunarctl web user add ada --role admin",
	"web user passwd": "lunarctl web user passwd ada",
	"web user remove": "lunarctl web user remove ada",
	"web user list":   "lunarctl web user list",

	"web user reset-totp": "lunarctl web user reset-totp ada",

	"system status": "lunarctl system status",
	"system update": `lunarctl system update lunar-2.0.lunar --reboot
lunarctl system update https://updates.example/lunar-2.0.lunar`,
	"system install":  "lunarctl system install",
	"system keep":     "lunarctl system keep",
	"system reboot":   "lunarctl system reboot",
	"system rollback": "lunarctl system rollback --reboot",
	"system bundle":   "lunarctl system bundle slot.img lunar-2.0.lunar --version 2.0 --key secret.pem",
}
