package api

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

var (
	// overrideFlag matches a hint that offers a flag of the refused command.
	overrideFlag = regexp.MustCompile(`--(force|take-over|accept-loss|share|reuse|keep-identity)\b`)
	// notAnOverride matches the hints whose flag belongs to another command, or is to be left out.
	notAnOverride = regexp.MustCompile(`lunarctl [^;]*--|^"omit `)
	textConstant  = regexp.MustCompile(`const (\w+) = ((?:".*" \+\s+)*".*")`)
)

// TestOverridesHaveAReason reads the hints of the node. The console offers an override only if the reason names it.
func TestOverridesHaveAReason(t *testing.T) {
	for _, top := range []string{"../node", "../service", "../machine", "../control"} {
		err := filepath.WalkDir(top, func(dir string, d fs.DirEntry, err error) error {
			if err == nil && d.IsDir() {
				checkOverrides(t, dir)
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}

func checkOverrides(t *testing.T, dir string) {
	names, _ := filepath.Glob(dir + "/*.go")
	fset, constants := token.NewFileSet(), map[string]string{}
	var files []*ast.File
	for _, name := range names {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		for _, m := range textConstant.FindAllStringSubmatch(string(text), -1) {
			constants[m[1]] = m[2]
		}
		file, err := parser.ParseFile(fset, name, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	for _, file := range files {
		ast.Inspect(file, func(n ast.Node) bool {
			method, args := methodCall(n)
			if hint := textOf(args, constants); method == "WithHint" && overrideFlag.MatchString(hint) &&
				!notAnOverride.MatchString(hint) {
				t.Errorf("%s: use WithForceHint, or append WithReason: %s", fset.Position(n.Pos()), hint)
			}
			return method != "WithReason"
		})
	}
}

func methodCall(n ast.Node) (method string, args []ast.Expr) {
	if call, ok := n.(*ast.CallExpr); ok {
		if selector, ok := call.Fun.(*ast.SelectorExpr); ok {
			return selector.Sel.Name, call.Args
		}
	}
	return "", nil
}

// textOf joins the literals and constants in args.
func textOf(args []ast.Expr, constants map[string]string) (text string) {
	for _, arg := range args {
		for n := range ast.Preorder(arg) {
			switch n := n.(type) {
			case *ast.BasicLit:
				text += n.Value
			case *ast.Ident:
				text += constants[n.Name]
			}
		}
	}
	return text
}
