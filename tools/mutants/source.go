package main

import (
	"bytes"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"strings"
)

// activeMutantEnv is the environment variable that names the active mutant. Each mutated package copies it into a Go
// variable with the same name.
const activeMutantEnv = "KITH_MUTANT"

// sourceFile is a parsed Kith source file, and the mutants to insert into its functions.
type sourceFile struct {
	path, text string
	syntax     *ast.File
	fileSet    *token.FileSet
	mutants    []mutant
}

func readSource(path string) (*sourceFile, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	s := &sourceFile{path: path, text: string(text), fileSet: token.NewFileSet()}
	s.syntax, err = parser.ParseFile(s.fileSet, path, text, parser.SkipObjectResolution)
	return s, err
}

func (s *sourceFile) offset(p token.Pos) int { return s.fileSet.PositionFor(p, false).Offset }

// checkMatch returns an error unless the text that m replaces occurs exactly once in the file.
func (s *sourceFile) checkMatch(m mutant) error {
	if n := strings.Count(s.text, m.right); n != 1 {
		return fmt.Errorf("%s has %q %d times: let the mutant follow the code", m.file, m.right, n)
	}
	return nil
}

// enclosingFunc returns the function whose body contains the text that m replaces, or nil if there is none.
func (s *sourceFile) enclosingFunc(m mutant) *ast.FuncDecl {
	at := strings.Index(s.text, m.right)
	for _, d := range s.syntax.Decls {
		fn, ok := d.(*ast.FuncDecl)
		if ok && fn.Body != nil && s.offset(fn.Body.Lbrace) < at && at+len(m.right) <= s.offset(fn.Body.Rbrace) {
			return fn
		}
	}
	return nil
}

// textWithMutants returns the file's text with all its mutants inserted. Each is a mutated copy of its function's body,
// which precedes the original body and runs only if it is selected:
//
//	func (t *Table) size() int {
//		if KITH_MUTANT == "one too many" {
//			return func() int { return len(t.rows) + 1 }()
//		}
//		return len(t.rows)
//	}
func (s *sourceFile) textWithMutants() string {
	before := map[*ast.FuncDecl]string{}
	for _, m := range s.mutants {
		fn := s.enclosingFunc(m)
		results := s.text[s.offset(fn.Type.Params.End()):s.offset(fn.Body.Lbrace)]
		body := strings.Replace(s.text[s.offset(fn.Body.Lbrace):s.offset(fn.Body.Rbrace)+1], m.right, m.wrong, 1)
		call := "func()" + results + s.lineDirective(fn.Body.Lbrace, " ("+m.name+")") + body + "()"
		if fn.Type.Results != nil {
			call = "return " + call
		} else {
			call += "; return"
		}
		before[fn] += fmt.Sprintf("if %s == %q { %s }; ", activeMutantEnv, m.name, call)
	}
	var out bytes.Buffer
	done := 0
	for _, d := range s.syntax.Decls {
		if fn, ok := d.(*ast.FuncDecl); ok && before[fn] != "" {
			body := fn.Body.Lbrace + 1
			out.WriteString(s.text[done:s.offset(body)] + before[fn] + s.lineDirective(body, ""))
			done = s.offset(body)
		}
	}
	return out.String() + s.text[done:]
}

// lineDirective returns a line directive for position p, so that compiler errors and stack traces refer to the original
// file. note is appended to the file name.
func (s *sourceFile) lineDirective(p token.Pos, note string) string {
	at := s.fileSet.PositionFor(p, false)
	return fmt.Sprintf("/*line %s%s:%d:%d*/", s.path, note, at.Line, at.Column)
}
