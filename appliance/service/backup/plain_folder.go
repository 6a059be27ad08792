package backup

import (
	"context"
	"fmt"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/destination"
)

// encryptsTo reports whether a schedule writes encrypted backups to a destination.
func encryptsTo(s *records.Schedule, o destination.Options) bool {
	to := destination.Options{Location: s.To, EnvFile: s.EnvFile}
	return s.Task == api.TaskBackup && s.Encrypt && to.Identity() == o.Identity()
}

// checkPlain judges a folder that is about to be read. Anybody who can write to the destination can make a
// plain one. It is refused if a schedule encrypts that very folder, and warned of if a password is set.
// An encrypted folder gets a warning if its password is ambiguous.
func (svc *Service) checkPlain(
	ctx context.Context, s destination.Store, from, envFile, folder string,
) (warnings []string, refusal *api.Error) {
	o := destination.Options{Location: from, EnvFile: envFile, Named: svc.deps.Named}
	if err := o.LoadPassphrase(ctx); err != nil {
		return nil, api.Errorf(api.Unavailable, "destination %s: %v", from, err)
	}
	if s.Encrypts(folder) {
		return o.PasswordWarnings(), nil
	}
	if o.HasPassword() {
		warnings = []string{fmt.Sprintf("folder %s is not encrypted, although a password is set; "+
			"if the folder was created encrypted, it has been replaced", folder)}
	}
	all, _ := svc.deps.DB.ScheduleStore().List(ctx) // a node without its database still reads backups
	for i := range all {
		if encryptsTo(&all[i], o) && strings.HasSuffix(folder, "-"+all[i].VolumeID) {
			return nil, api.Errorf(api.Refused, "folder %s is not encrypted, although schedule %s encrypts it: "+
				"somebody may have replaced it", folder, all[i].Name).
				WithHint("if you trust it, %s, or first run `lunarctl schedule set %s --encrypt=false`",
					wayToRead(from, folder), all[i].Name)
		}
	}
	return warnings, nil
}

// wayToRead says how to read a refused folder. Only in a file system can it be a destination by itself.
func wayToRead(from, folder string) string {
	if strings.HasPrefix(from, "rclone:") {
		return fmt.Sprintf("fetch it with `rclone copy` into /DIR/%s on this node and use --from /DIR", folder)
	}
	if destination.IsNamed(from) {
		return fmt.Sprintf("copy it from the server into /DIR/%s on this node and use --from /DIR", folder)
	}
	return "specify the folder itself with --from"
}
