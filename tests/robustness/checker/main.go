// Command checker records etcd's robustness traffic against a cluster, and lets etcd's validator judge the history.
//
//	checker record DIRECTORY etcd|kubernetes ENDPOINT...
//	checker judge DIRECTORY
//
// tests/robustness/run.py starts the nodes, causes the faults and gives the verdict.
package main

import (
	"fmt"
	"os"

	"go.uber.org/zap"
)

// The files in the directory of a run.
const (
	historyName   = "history"
	faultEndName  = "fault_end.json"
	persistedName = "persisted.json"
	resultName    = "result.json"
)

func main() {
	config := zap.NewDevelopmentConfig()
	config.DisableStacktrace = true
	logger := zap.Must(config.Build())
	var err error
	switch words := os.Args[1:]; {
	case len(words) > 3 && words[0] == "record":
		err = record(logger, words[1], words[2], words[3:])
	case len(words) == 2 && words[0] == "judge":
		err = judge(logger, words[1])
	default:
		err = fmt.Errorf("usage: checker record DIRECTORY etcd|kubernetes ENDPOINT..., or checker judge DIRECTORY")
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
