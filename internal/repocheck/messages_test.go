package repocheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// otherTextReaders lists the functions of the CLI that read a text without depending on an agent's wording, with
// the text's author.
var otherTextReaders = map[string]string{
	"connectivity.cannotStart":         "the kubelet",
	"cluster.networkError":             "the kubelet",
	"install.canRunPods":               "the kubelet",
	"nodepod.checkStarted":             "the kubelet",
	"cluster.failedOutsideKith":        "the container runtime",
	"install.isAdmissionRefusal":       "the API server",
	"install.overwrittenFields":        "the API server",
	"nodepod.start":                    "the API server",
	"cli/install/uninstall_cleanup.go": "the CLI",
	"diffcmd.hostNetworkChanges":       "the CLI",
	"cluster.followNode":               "anyone; it only skips a repetition",
	"cli.explainNotFound":              "the CLI",
	"suggest.classifyTraffic":          "the CLI",
	"diffcmd.otherNotes":               "the CLI; it only skips a repetition",
	"diffcmd.rulesOf":                  "the CLI",
	"install.ownershipWarnings":        "the CLI",
	"install.RemoveNodeMarkers":        "a condition's reason, which is a code",
	"flows.agentSelectors":             "the user; it is a label selector",
	"why.parsePort":                    "the user; it is a protocol",
	"trial.findLogins":                 "anyone; it is an address",
	"cluster.notRunning":               "any container; only line breaks count",
}

var (
	// messageName matches the fields and methods that hold text for people.
	messageName   = regexp.MustCompile(`^(Detail|Effect|Remedy|Reasons?|Obstacles|Problems|DroppedBy|Failure|Error|ExecError|Message|Summary|Fix|Notes|Warning|ProblemTexts)$`)
	matcherName   = regexp.MustCompile(`^((strings|bytes)\.(Contains|Has|Cut|Index|LastIndex|Count|Equal|Fields|Split)\w*|slices\.(Contains|Index)|fmt\.Sscan\w*|regexp\.\w+|.*\.(Match|Find\w*)String\w*)$`)
	nameOrWording = regexp.MustCompile(`^([a-zA-Z].*|"[a-z].*|".* .*)$`)
	// formattedValue matches a call that may format a problem.
	formattedValue = regexp.MustCompile(`^([\w.]+\.String\(\)|fmt\.Sprint\(.*\))$`)
	// proseLiteral matches two words, or one between spaces. It does not match the kind in an object's name, "node ".
	proseLiteral = regexp.MustCompile(`[a-zA-Z]{2} [a-z]{2}| [a-z]{2,} `)
)

// TestCLIDoesNotMatchOnMessages keeps a reworded message from changing a verdict or an exit code.
func TestCLIDoesNotMatchOnMessages(t *testing.T) {
	needed, files := map[string]bool{}, productFiles(t)
	constants := proseConstants(files)
	for _, f := range files {
		readsAgents := strings.HasPrefix(f.name, "cli/") ||
			slices.Contains([]string{"internal/agentapi", "internal/agentapi/client", "internal/problems", "policy/why", "policy/suggest", "policy/diff", "policy/lint", "internal/echo"}, f.dir)
		if !readsAgents || strings.HasPrefix(f.dir, "cli/manifest") || strings.Contains(f.dir, "/convert") { // these read only files
			continue
		}
		for _, decl := range f.syntax.Decls {
			name := f.name
			if fn, ok := decl.(*ast.FuncDecl); ok {
				name = f.syntax.Name.Name + "." + fn.Name.Name
			}
			for _, match := range textMatches(decl, f.syntax.Name.Name, constants) {
				needed[name] = true
				if otherTextReaders[name] == "" {
					t.Errorf("%s: %s matches on a text with %s: use a typed field",
						f.position(match), name, types.ExprString(match))
				}
			}
		}
	}
	for name := range otherTextReaders {
		if !needed[name] {
			t.Errorf("otherTextReaders lists %s, which matches on no text", name)
		}
	}
}

// proseConstants returns the names of the package-level constants that hold prose, as PACKAGE.NAME.
func proseConstants(files []*goFile) textVariables {
	all := textVariables{}
	for _, f := range files {
		own := textVariables{}
		for _, decl := range f.syntax.Decls {
			if group, ok := decl.(*ast.GenDecl); ok && group.Tok == token.CONST {
				for _, spec := range group.Specs {
					own.follow(spec)
				}
			}
		}
		for name := range own {
			all[f.syntax.Name.Name+"."+name] = true
		}
	}
	return all
}

// textMatches returns the expressions that search or compare a message, or that search anything for prose. The second
// rule finds a helper that receives the message as a parameter.
func textMatches(decl ast.Node, pkg string, constants textVariables) (found []ast.Expr) {
	texts := textVariables{}
	isSearchable := func(e ast.Expr) bool {
		source := types.ExprString(e)
		return texts.isText(e) || constants[source] || constants[pkg+"."+source] || formattedValue.MatchString(source)
	}
	ast.Inspect(decl, func(n ast.Node) bool {
		texts.follow(n)
		switch n := n.(type) {
		case *ast.CallExpr:
			name := types.ExprString(n.Fun)
			searchesText := matcherName.MatchString(name) && slices.ContainsFunc(n.Args, isSearchable)
			if searchesText || name == "fmt.Sscanf" {
				found = append(found, n)
			}
		case *ast.BinaryExpr:
			compares := n.Op == token.EQL || n.Op == token.NEQ
			hasText := texts.isText(n.X) || texts.isText(n.Y)
			if compares && hasText && mayBeWording(n.X) && mayBeWording(n.Y) {
				found = append(found, n)
			}
		case *ast.SwitchStmt:
			if texts.isText(n.Tag) {
				found = append(found, n.Tag)
			}
		}
		return true
	})
	return found
}

// mayBeWording reports whether e is a name or a string, other than nil, "" and a code such as "CrashLoopBackOff".
func mayBeWording(e ast.Expr) bool {
	text := types.ExprString(e)
	return text != "nil" && nameOrWording.MatchString(text)
}

// textVariables has the names of a function's variables that hold a message or prose.
type textVariables map[string]bool

// follow adds the variables to which a statement or a call passes a text.
func (v textVariables) follow(n ast.Node) {
	switch n := n.(type) {
	case *ast.AssignStmt:
		for i, value := range n.Rhs {
			v.assign(n.Lhs[i], value)
		}
	case *ast.ValueSpec:
		for i, value := range n.Values {
			v.assign(n.Names[i], value)
		}
	case *ast.RangeStmt:
		v.assign(n.Value, n.X)
	case *ast.CallExpr: // as in slices.ContainsFunc(r.Reasons, func(reason string) bool { ... })
		for _, arg := range n.Args {
			if callback, ok := arg.(*ast.FuncLit); ok {
				for _, parameter := range callback.Type.Params.List {
					for _, name := range parameter.Names {
						v.assign(name, n.Args[0])
					}
				}
			}
		}
	}
}

func (v textVariables) assign(to, value ast.Expr) {
	if name, ok := to.(*ast.Ident); ok && v.isText(value) {
		v[name.Name] = true
	}
}

func (v textVariables) isText(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.Ident:
		return v[e.Name]
	case *ast.BasicLit:
		return proseLiteral.MatchString(e.Value)
	case *ast.SelectorExpr:
		formatsText := e.Sel.Name == "String" && v.isText(e.X)
		return formatsText || messageName.MatchString(e.Sel.Name)
	case *ast.IndexExpr:
		return v.isText(e.X)
	case *ast.SliceExpr:
		return v.isText(e.X)
	case *ast.BinaryExpr:
		return v.isText(e.X) || v.isText(e.Y)
	case *ast.CallExpr:
		pkg, _, _ := strings.Cut(types.ExprString(e.Fun), ".")
		keepsText := slices.Contains([]string{"strings", "slices", "cmp", "fmt", "output", "append", "string", "[]byte"}, pkg)
		return v.isText(e.Fun) || keepsText && slices.ContainsFunc(e.Args, v.isText)
	}
	return false
}

func TestTextMatchesAreFoundInEachForm(t *testing.T) {
	for body, want := range map[string]bool{
		`_ = strings.Contains(p.Detail, word)`:                                              true,
		`text := strings.ToLower(p.Remedy); _ = strings.HasPrefix(text, "run")`:             true,
		`for _, reason := range r.Reasons { _ = reason == "waiting" }`:                      true,
		`slices.ContainsFunc(r.Problems, func(s string) bool { return re.MatchString(s) })`: true,
		`switch c.Detail { case "dropped": }`:                                               true,
		`_ = strings.Contains(parameter, "Kith drops")`:                                     true,
		`_ = p.Detail == agentapi.KnownText`:                                                true,
		`_ = "waiting" == r.Reasons[0]`:                                                     true,
		`_ = strings.Contains(p.String(), "pinned")`:                                        true,
		`_ = strings.Contains(use.Warning, "probe")`:                                        true,
		`_ = strings.Contains(agentapi.ProblemTexts(all)[0], word)`:                         true,
		`_ = strings.Contains(parameter, proseConstant)`:                                    true,
		`_ = p.Detail == knownText`:                                                         true,
		`fmt.Sscanf(err.Error(), format, &n)`:                                               true,
		`_ = p.Detail != "" && strings.HasPrefix(p.Object, "node ")`:                        false,
		`fmt.Println("not ready: " + strings.Join(r.Reasons, "; "))`:                        false,
	} {
		fn, err := parser.ParseExpr("func() {" + body + "}")
		if err != nil {
			t.Fatal(err)
		}
		if got := len(textMatches(fn, "status", textVariables{"status.proseConstant": true})) > 0; got != want {
			t.Errorf("%s: got a match: %t, want %t", body, got, want)
		}
	}
}

func TestUIDoesNotMatchOnMessages(t *testing.T) {
	const message = `\b(detail|effect|remedy|reasons?|droppedBy|failure|error|message|says)\b`
	const search = `\.(includes|startsWith|endsWith|indexOf|match|search|split)\(`
	match := regexp.MustCompile(message + `\??(\.\w+\(\))?(` + search + `| [!=]==? "[^"])|\.(test|exec)\([\w.]*` + message + `|` + search + `["/]\w+ \w`)
	files, err := filepath.Glob("cli/ui/page/*.js")
	if len(files) == 0 {
		t.Fatalf("found no scripts: %v", err)
	}
	for _, file := range files {
		for _, found := range match.FindAllString(readFile(t, file), -1) {
			t.Errorf("%s matches on a text with %s: use a typed field", file, found)
		}
	}
}

// TestOnlyTheCatalogSetsSeverities exempts the preflight, whose severities depend on the command that runs it.
func TestOnlyTheCatalogSetsSeverities(t *testing.T) {
	for _, f := range productFiles(t) {
		if slices.Contains([]string{"internal/agentapi", "internal/problems", "cli/preflight"}, f.dir) {
			continue
		}
		ast.Inspect(f.syntax, func(n ast.Node) bool {
			var values []ast.Expr
			switch n := n.(type) {
			case *ast.AssignStmt:
				values = n.Rhs
			case *ast.KeyValueExpr:
				values = []ast.Expr{n.Value}
			case *ast.CallExpr:
				values = n.Args
			case *ast.ReturnStmt:
				values = n.Results
			}
			for _, value := range values {
				if name, ok := value.(*ast.SelectorExpr); ok && strings.HasPrefix(types.ExprString(name), "agentapi.Severity") {
					t.Errorf("%s chooses a severity: report a cause, and declare its severity in internal/problems", f.position(value))
				}
			}
			return true
		})
	}
}
