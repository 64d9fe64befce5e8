package problems

var stateFileProblems = []Entry{}
