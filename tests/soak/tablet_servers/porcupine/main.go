// Judges a history of single-row operations with Porcupine, each key by itself.
//
// Standard input is a JSON list of operations (history.py). Standard output is a JSON object that gives
// "Ok", "Illegal" or "Unknown" for each key. The picture of an illegal history goes into the folder named
// by the first argument.
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/anishathalye/porcupine"
)

const absent = int64(0)

type operation struct {
	Client   int
	Kind     string
	Key      int64
	Value    int64
	Refused  bool
	Began    int64
	Ended    int64
	Expected int64
}

func step(state, input, _ interface{}) (bool, interface{}) {
	value, op := state.(int64), input.(operation)
	if op.Kind == "read" {
		return op.Value == value, value
	}
	if op.Kind == "swap" || op.Kind == "maybe swap" {
		if value == op.Expected {
			return true, op.Value
		}
		return op.Kind == "maybe swap", value
	}
	mustBeRefused := op.Kind == "insert" && value != absent ||
		(op.Kind == "update" || op.Kind == "delete") && value == absent
	if mustBeRefused {
		return op.Refused, value
	}
	return !op.Refused, op.Value
}

func main() {
	var history []operation
	if err := json.NewDecoder(os.Stdin).Decode(&history); err != nil {
		log.Fatal(err)
	}
	byKey := map[int64][]porcupine.Operation{}
	for _, op := range history {
		byKey[op.Key] = append(byKey[op.Key],
			porcupine.Operation{ClientId: op.Client, Input: op, Call: op.Began, Return: op.Ended})
	}
	row := porcupine.Model{Init: func() interface{} { return absent }, Step: step}
	verdicts := map[int64]porcupine.CheckResult{}
	for key, operations := range byKey {
		verdict, info := porcupine.CheckOperationsVerbose(row, operations, 2*time.Minute)
		verdicts[key] = verdict
		if verdict == porcupine.Illegal {
			picture := filepath.Join(os.Args[1], fmt.Sprintf("key-%d.html", key))
			if err := porcupine.VisualizePath(row, info, picture); err != nil {
				log.Fatal(err)
			}
		}
	}
	if err := json.NewEncoder(os.Stdout).Encode(verdicts); err != nil {
		log.Fatal(err)
	}
}
