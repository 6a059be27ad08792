package manual

import (
	"go/ast"
	"strings"
	"testing"
)

// problemParts lists the kinds of problems and the internal limits, each with the comment above its declaration.
func problemParts(t *testing.T) map[string]string {
	code, api := readSource(t, "appliance/service/problemkind/table*.go"), readSource(t, "appliance/api/*.go")
	// apiText evaluates a constant of package api, or the table's alias for such a constant.
	apiText := func(e ast.Expr) string {
		if alias, ok := e.(*ast.Ident); ok {
			e = code.constants[alias.Name]
		}
		selector, ok := e.(*ast.SelectorExpr)
		if !ok || api.text(selector.Sel) == "" {
			t.Fatalf("table.go has a health or page that is no constant of package api: %v", e)
		}
		return api.text(selector.Sel)
	}
	kinds := []string{tableHead("Kind", "Key", "Health", "Page", "Scope", "Meaning")}
	for _, call := range nodes[*ast.CallExpr](code) {
		if args := call.Args; isName(call.Fun, "define") {
			kinds = append(kinds, tableRow("`"+code.text(args[0])+"`", "`"+code.text(args[1])+"`",
				apiText(args[2]), apiText(args[3]), code.text(args[4]), code.description(t, call)))
		}
	}

	daemon := readSource(t, "appliance/daemon/bounds.go")
	var bounds []string
	for _, literal := range nodes[*ast.CompositeLit](daemon) {
		if id := daemon.field(literal, "ID"); id != "" {
			bounds = append(bounds, listItem(id, daemon.description(t, literal)))
		}
	}
	return map[string]string{"kinds": strings.Join(kinds, ""), "internal limits": strings.Join(bounds, "")}
}
