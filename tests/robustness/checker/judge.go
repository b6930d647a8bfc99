package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/etcd/tests/v3/robustness/model"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
)

// etcd's own tests allow the search for a linearization the same time.
const searchTimeout = 5 * time.Minute

type result struct {
	Parts                    map[string]validate.Result
	Answered, Failed, Events int
	// The answered calls that changed a key, and those that returned the data of an earlier revision.
	Writes, OldReads int
	// By the member's id, in decimal.
	AnsweredAfterFault map[uint64]int
}

// judge validates a saved history, and writes the result beside it. A bad history is a result, and no error.
func judge(logger *zap.Logger, directory string) error {
	history := filepath.Join(directory, historyName)
	reports, reportsErr := report.LoadClientReports(history)
	detail, detailErr := report.LoadTrafficDetail(history)
	var persisted []model.EtcdRequest
	persistedErr := readJSON(filepath.Join(directory, persistedName), &persisted)
	var faultEnd time.Duration
	faultEndErr := readJSON(filepath.Join(directory, faultEndName), &faultEnd)
	if err := errors.Join(reportsErr, detailErr, persistedErr, faultEndErr); err != nil {
		return fmt.Errorf("the files of the run are not complete: %w", err)
	}
	hashLongValues(persisted)

	config := validate.Config{ExpectRevisionUnique: detail.ExpectUniqueRevision}
	verdict := validate.ValidateAndReturnVisualize(logger, config, reports, persisted, searchTimeout)
	found := count(reports, faultEnd)
	found.Parts = map[string]validate.Result{
		"assumptions":   verdict.Assumptions,
		"linearization": verdict.Linearization.Result,
		"watch":         verdict.Watch,
		"serializable":  verdict.Serializable,
	}
	return writeJSON(filepath.Join(directory, resultName), found)
}

// hashLongValues gives the values from the log the form in which etcd's clients have recorded theirs.
func hashLongValues(requests []model.EtcdRequest) {
	for _, request := range requests {
		if request.Txn == nil {
			continue
		}
		for _, branch := range [][]model.EtcdOperation{request.Txn.OperationsOnSuccess, request.Txn.OperationsOnFailure} {
			for i := range branch {
				branch[i].Put.Value = model.ToValueOrHash(branch[i].Put.Value.Value)
			}
		}
	}
}

func count(reports []report.ClientReport, faultEnd time.Duration) result {
	found := result{AnsweredAfterFault: map[uint64]int{}}
	for _, one := range reports {
		found.Events += one.WatchEventCount()
		for _, call := range one.KeyValue {
			answer := call.Output.(model.MaybeEtcdResponse)
			if answer.Error != "" {
				found.Failed++
				continue
			}
			found.Answered++
			request := call.Input.(model.EtcdRequest)
			if hasWritten(request, answer) {
				found.Writes++
			}
			// "Compacted" is an answer too, but has no range. A read that names the newest revision is not old.
			if answer.Range != nil && 0 < request.Range.Revision && request.Range.Revision < answer.Revision {
				found.OldReads++
			}
			if call.Call > faultEnd.Nanoseconds() {
				found.AnsweredAfterFault[uint64(answer.MemberID)]++
			}
		}
	}
	return found
}

// hasWritten says whether a transaction took a branch that writes. etcd's model records a put as a transaction too.
func hasWritten(request model.EtcdRequest, answer model.MaybeEtcdResponse) bool {
	if answer.Txn == nil {
		return false
	}
	branch := request.Txn.OperationsOnSuccess
	if answer.Txn.Failure {
		branch = request.Txn.OperationsOnFailure
	}
	return slices.ContainsFunc(branch, func(one model.EtcdOperation) bool { return one.Type != model.RangeOperation })
}

func readJSON(path string, value any) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return json.Unmarshal(data, value)
}

func writeJSON(path string, value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o644)
}
