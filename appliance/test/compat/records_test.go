package compat

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/test/e2e/upgrade"
)

// rewrittenRecords has the types of the records that a node reads, changes and writes back, also if
// another node wrote them.
var rewrittenRecords = map[string]string{
	"alert-channel": "records.AlertChannel",
	"alert-journal": "alerts.alertJournal",
	"api-token-use": "records.TokenUse",
	"cluster":       "members.clusterRecord",
	"coordinator":   "elections.Coordinator",
	"job":           "records.Job",
	"member":        "records.Member",
	"network":       "network.Setting",
	"schedule":      "records.Schedule",
	"succession":    "elections.Succession",
	"target":        "records.Target",
	"volume":        "records.Volume",
	"web-user":      "records.WebUser",
}

// fieldFeatures has, for each field that release 5f3984c drops, the feature that a command requires
// before it sets the field.
var fieldFeatures = map[string]string{
	"schedule.compress":    api.FeatureBackupFormats,
	"schedule.encrypt":     api.FeatureBackupFormats,
	"schedule.unencrypted": api.FeatureDatabaseSchedules,
	"schedule.cronRules":   api.FeatureCronRules,

	"web-user.totp.sealed[]": api.FeatureTOTP,
	"web-user.totp.lastStep": api.FeatureTOTP,
	"web-user.totp.failures": api.FeatureTOTP,
	"web-user.totp.failed":   api.FeatureTOTP,

	"target.nodes[]":    api.FeatureTargetNodes,
	"target.released[]": api.FeatureHostGroups,
	"target.managedBy":  api.FeatureHostGroups,

	"volume.damageFound":    api.FeatureAutoDefragment,
	"volume.defragmentRate": api.FeatureAutoDefragment,
	"volume.snapshotFormat": api.FeatureCopyBeforeWrite,
	"volume.hasChains":      api.FeatureCopyBeforeWrite,
	"volume.repaired":       api.FeatureCopyBeforeWrite,

	"volume.arriving[]": api.FeatureImageMove,
	"volume.departed[]": api.FeatureImageMove,

	"schedule.readPercent":        api.FeatureBackupVerify,
	"volume.hooks{}.backupExempt": api.FeatureBackupExempt,
	"volume.allocationUnit":       api.FeatureAllocationUnit,
	"schedule.awaitsRestore":      api.FeatureVolumeReplace,

	"schedule.bandwidth":               api.FeatureTaskBandwidth,
	"volume.hooks{}.ioLimit.iops":      api.FeatureImageLimits,
	"volume.hooks{}.ioLimit.bandwidth": api.FeatureImageLimits,
	"volume.hooks{}.ioLimit.burst":     api.FeatureImageLimits,
	"volume.hooks{}.limitExempt":       api.FeatureImageLimits,
	"volume.folderLimits{}.iops":       api.FeatureImageLimits,
	"volume.folderLimits{}.bandwidth":  api.FeatureImageLimits,
	"volume.folderLimits{}.burst":      api.FeatureImageLimits,
}

// restoredFields has the fields that release 5f3984c may drop, and why nothing is lost.
var restoredFields = map[string]string{
	"volume.destinations{}":          "the next run writes it again",
	"volume.changedUnmounted":        "an older node discards unfinished snapshots at every mount",
	"schedule.formerPaths[]":         "the renamed image stays a source, and backup-uncovered names a mapped successor",
	"schedule.reservedNumber":        fromTheVolume,
	"schedule.current.numberFloor":   fromTheVolume,
	"schedule.last.numberFloor":      "nothing reads it",
	"member.features[]":              "the nodes copy it from the sessions again",
	"alert-journal.active[].kind":    fromTheKey,
	"alert-journal.active[].page":    fromTheKey,
	"alert-journal.changes[].kind":   fromTheKey,
	"alert-journal.changes[].page":   fromTheKey,
	"alert-journal.active[].impact":  fromTheKey,
	"alert-journal.changes[].impact": fromTheKey,
}

const (
	fromTheKey    = "a reader of the journal finds it by the key"
	fromTheVolume = "the run numbers its snapshots by those on the volume; reserveMissing in package schedule has the limit"
)

// TestNewRecordFieldsHaveAFeature compares the records with those of release 5f3984c. That list is
// a fact about the release, so -update leaves it alone.
func TestNewRecordFieldsHaveAFeature(t *testing.T) {
	gone, added := compareList(t, "testdata/records-5f3984c.txt", recordFields(t, repository), false)
	for _, field := range gone {
		t.Errorf("release 5f3984c stores a field that is gone or changed: %s", field)
	}
	gating := without(api.Features(), api.ImpliedFeatures())
	var paths []string
	for _, field := range added {
		path, _, _ := strings.Cut(field, " ")
		paths = append(paths, path)
		if restoredFields[path] == "" && !slices.Contains(gating, fieldFeatures[path]) {
			t.Errorf("release 5f3984c drops %s: require a feature that it lacks, and name that in fieldFeatures", path)
		}
	}
	listed := slices.AppendSeq(slices.Collect(maps.Keys(fieldFeatures)), maps.Keys(restoredFields))
	for _, path := range without(listed, paths) {
		t.Errorf("%s is listed as a new field, but is none", path)
	}
}

// TestRecordsOfLaterReleases does the same for the releases that name their features. They keep most fields that
// they do not know, but do not act on them, so a feature that they have cannot guard one.
func TestRecordsOfLaterReleases(t *testing.T) {
	fields := recordFields(t, repository)
	for _, later := range upgrade.Releases()[2:] { // the first two name no features
		release := later.Commit
		for _, list := range []string{"records", "features"} { // compareList takes a missing list for an empty one
			_, err := os.Stat("testdata/" + list + "-" + release + ".txt")
			must(t, err)
		}
		gone, added := compareList(t, "testdata/records-"+release+".txt", fields, false)
		for _, field := range gone {
			t.Errorf("release %s stores a field that is gone or changed: %s", release, field)
		}
		lost, gating := compareList(t, "testdata/features-"+release+".txt", api.Features(), false)
		if len(lost) > 0 {
			t.Errorf("release %s has features that are gone: %q", release, lost)
		}
		for _, field := range added {
			path, _, _ := strings.Cut(field, " ")
			if restoredFields[path] == "" && !slices.Contains(gating, fieldFeatures[path]) {
				t.Errorf("release %s ignores %s: name a feature that it lacks in fieldFeatures", release, path)
			}
		}
	}
}

// sourceTypes has the module's types by PACKAGE.NAME. Reflection cannot reach the unexported ones.
type sourceTypes map[string]ast.Expr

// recordFields returns "PATH TYPE" for each JSON value in the rewrittenRecords of the tree at root.
func recordFields(t *testing.T, root string) (fields []string) {
	t.Helper()
	all := sourceTypes{}
	for _, folder := range []string{"appliance", "netft"} {
		must(t, filepath.WalkDir(filepath.Join(root, folder), func(path string, _ fs.DirEntry, err error) error {
			if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
				return err
			}
			return all.addFile(path)
		}))
	}
	for record, name := range rewrittenRecords {
		if all[name] == nil {
			t.Fatalf("there is no type %s", name)
		}
		pkg, _, _ := strings.Cut(name, ".")
		fields = append(fields, all.fields(record, pkg, all[name])...)
	}
	return fields
}

func (all sourceTypes) addFile(path string) error {
	file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
	if err != nil {
		return err
	}
	ast.Inspect(file, func(n ast.Node) bool {
		if spec, ok := n.(*ast.TypeSpec); ok {
			all[file.Name.Name+"."+spec.Name.Name] = spec.Type
		}
		_, local := n.(*ast.FuncDecl)
		return !local
	})
	return nil
}

// fields lists the values of a type that is written in package pkg, and stored at path.
func (all sourceTypes) fields(path, pkg string, typ ast.Expr) []string {
	switch typ := typ.(type) {
	case *ast.StarExpr:
		return all.fields(path, pkg, typ.X)
	case *ast.ArrayType:
		return all.fields(path+"[]", pkg, typ.Elt)
	case *ast.MapType:
		return all.fields(path+"{}", pkg, typ.Value)
	case *ast.StructType:
		return all.structFields(path, pkg, typ)
	case *ast.Ident:
		if named := all[pkg+"."+typ.Name]; named != nil {
			return all.fields(path, pkg, named)
		}
	case *ast.SelectorExpr:
		if named := all[types.ExprString(typ)]; named != nil {
			return all.fields(path, types.ExprString(typ.X), named)
		}
	}
	return []string{path + " " + types.ExprString(typ)}
}

func (all sourceTypes) structFields(path, pkg string, typ *ast.StructType) (out []string) {
	for _, field := range typ.Fields.List {
		var key string
		if field.Tag != nil {
			key, _, _ = strings.Cut(reflect.StructTag(strings.Trim(field.Tag.Value, "`")).Get("json"), ",")
		}
		switch key {
		case "-":
		case "":
			if len(field.Names) == 0 {
				out = append(out, all.fields(path, pkg, field.Type)...)
			}
			for _, name := range field.Names {
				if name.IsExported() {
					out = append(out, all.fields(path+"."+name.Name, pkg, field.Type)...)
				}
			}
		default:
			out = append(out, all.fields(path+"."+key, pkg, field.Type)...)
		}
	}
	return out
}
