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
	"mirror":        "records.Mirror",
	"network":       "network.Setting",
	"schedule":      "records.Schedule",
	"succession":    "elections.Succession",
	"target":        "records.Target",
	"volume":        "records.Volume",
	"web-user":      "records.WebUser",
}

// fieldFeatures has, for each field that the previous release ignores, the feature that a command requires before it
// sets the field.
var fieldFeatures = map[string]string{
	"network.noClients":  api.FeatureRevocation,
	"volume.noReadCache": api.FeatureVolumeSettings,
}

// harmlessFields has the new fields that the previous release may ignore or drop, and why nothing is lost.
var harmlessFields = map[string]string{
	"target.history[].number": "0.8 keeps the list, and avoids its numbers through target.released",
	"target.history[].naa":    "0.8 keeps the list",
	"target.reused[].number":  "0.8 keeps the list",
	"target.reused[].naa":     "0.8 keeps the list",

	"target.chap.endSessionsFor": "without it, or with another secret, sessions continue as in that release",
	"target.allowAll":            "it only turns the warning about an open target into a notice",

	"volume.markedAs": "only a standalone node stores it, and 0.8 does not read the mark",
	"volume.restored": "only a standalone node stores it, and 0.8 does not read the mark",

	"mirror.format":               onlyOnMD,
	"mirror.bitmapIncomplete":     onlyOnMD,
	"mirror.copies[].fullResync":  onlyOnMD,
	"mirror.copies[].resyncBegun": onlyOnMD,
	"mirror.copies[].follower":    onlyOnMD,
	"mirror.copies[].newDiskSize": onlyOnMD,
	"mirror.copies[].oldDiskSize": onlyOnMD,

	"mirror.conversion.pending[].diskId":      onlyOnMD,
	"mirror.conversion.pending[].slot":        onlyOnMD,
	"mirror.conversion.pending[].bitmapEnd":   onlyOnMD,
	"mirror.conversion.pending[].fingerprint": onlyOnMD,

	"mirror.copies[].readErrors":            onlyOnMD,
	"mirror.copies[].lastReadError":         onlyOnMD,
	"mirror.unreadable[].offset":            onlyOnMD,
	"mirror.unreadable[].length":            onlyOnMD,
	"mirror.verification.repaired":          onlyOnMD,
	"mirror.verification.position":          onlyOnMD,
	"mirror.damage[].kind":                  onlyOnMD,
	"mirror.damage[].image":                 onlyOnMD,
	"mirror.damage[].snapshot":              onlyOnMD,
	"mirror.damage[].file":                  onlyOnMD,
	"mirror.damage[].offset":                onlyOnMD,
	"mirror.damage[].length":                onlyOnMD,
	"mirror.verification.damage[].kind":     onlyOnMD,
	"mirror.verification.damage[].image":    onlyOnMD,
	"mirror.verification.damage[].snapshot": onlyOnMD,
	"mirror.verification.damage[].file":     onlyOnMD,
	"mirror.verification.damage[].offset":   onlyOnMD,
	"mirror.verification.damage[].length":   onlyOnMD,

	"schedule.current.extra":   paceIgnored,
	"schedule.last.extra":      paceIgnored,
	"schedule.pace.boot":       paceIgnored,
	"schedule.pace.clock":      paceIgnored,
	"schedule.pace.elapsed":    paceIgnored,
	"schedule.pace.manualRuns": paceIgnored,
	"schedule.pace.regular":    paceIgnored,
	"schedule.pace.step":       paceIgnored,
	"schedule.pace.uptime":     paceIgnored,
}

const onlyOnMD = "only a mirror on md has it, and the conversion restores a record that 0.8 has rewritten"

const paceIgnored = "an owner that ignores it expires copies as before, and a stale value only delays expiry"

// TestNewRecordFieldsHaveAFeature compares the records and features with those of the previous release. It keeps most
// fields that it does not know, but does not act on them, so a feature that it has cannot guard one. The lists are facts
// about the release, so -update leaves them alone.
func TestNewRecordFieldsHaveAFeature(t *testing.T) {
	release := upgrade.Previous().Commit
	for _, list := range []string{"records", "features"} { // compareList takes a missing list for an empty one
		_, err := os.Stat("testdata/" + list + "-" + release + ".txt")
		must(t, err)
	}
	gone, added := compareList(t, "testdata/records-"+release+".txt", recordFields(t, repository), false)
	for _, field := range gone {
		t.Errorf("release %s stores a field that is gone or changed: %s", release, field)
	}
	lost, gating := compareList(t, "testdata/features-"+release+".txt", api.Features(), false)
	if len(lost) > 0 {
		t.Errorf("release %s has features that are gone: %q", release, lost)
	}
	var paths []string
	for _, field := range added {
		path, _, _ := strings.Cut(field, " ")
		paths = append(paths, path)
		if strings.HasPrefix(path, "mirror.replacement.") {
			continue // 0.8 drops all of it, which cancels the replacement
		}
		if harmlessFields[path] == "" && !slices.Contains(gating, fieldFeatures[path]) {
			t.Errorf("release %s ignores %s: name a feature that it lacks in fieldFeatures", release, path)
		}
	}
	listed := slices.AppendSeq(slices.Collect(maps.Keys(fieldFeatures)), maps.Keys(harmlessFields))
	for _, path := range without(listed, paths) {
		t.Errorf("%s is listed as a new field, but is none", path)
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
