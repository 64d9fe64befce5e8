package problems

var bootProblems = []Entry{}
