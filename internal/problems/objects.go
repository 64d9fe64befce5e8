package problems

var objectProblems = []Entry{}
