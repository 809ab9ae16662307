package lint

import "go/ast"

// hiddenSteps forbids an if or a switch that begins with a call, an increment or a send, where a
// reader easily overlooks it. Declarations and assignments are allowed.
func hiddenSteps(s *source) []Violation {
	if s.test {
		return nil
	}
	var found []Violation
	for n := range ast.Preorder(s.syntax) {
		var first ast.Stmt
		switch n := n.(type) {
		case *ast.IfStmt:
			first = n.Init
		case *ast.SwitchStmt:
			first = n.Init
		case *ast.TypeSwitchStmt:
			first = n.Init
		}
		if _, assigns := first.(*ast.AssignStmt); first != nil && !assigns {
			found = append(found, s.violation(first.Pos(), "move the step before the semicolon to a line of its own"))
		}
	}
	return found
}
