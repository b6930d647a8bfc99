// Runs bbolt's own checker on files, and then changes them as etcd's compaction does.
//
// The checker takes some trees that bbolt cannot change, such as one with a branch page of one child.
package main

import (
	"errors"
	"fmt"
	"os"

	bolt "go.etcd.io/bbolt"
)

func main() {
	status := 0
	for _, path := range os.Args[1:] {
		if err := verify(path); err != nil {
			fmt.Printf("%s: %v\n", path, err)
			status = 1
		}
	}
	os.Exit(status)
}

func verify(path string) (err error) {
	defer func() {
		if why := recover(); why != nil {
			err = fmt.Errorf("panic: %v", why)
		}
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{NoSync: true})
	if err != nil {
		return err
	}
	// Each round deletes twice as many rows as the one before, from the end, until none is left.
	for count, left := 1, true; left; count *= 2 {
		if err := db.View(check); err != nil {
			return err
		}
		if err := db.Update(func(tx *bolt.Tx) (err error) { left, err = deleteLast(tx, count); return }); err != nil {
			return err
		}
	}
	return errors.Join(db.View(check), db.Close())
}

func check(tx *bolt.Tx) (err error) {
	for fault := range tx.Check() {
		err = errors.Join(err, fault)
	}
	return err
}

// deleteLast deletes the last rows of each bucket, and tells whether there were any.
func deleteLast(tx *bolt.Tx, count int) (found bool, err error) {
	err = tx.ForEach(func(_ []byte, bucket *bolt.Bucket) error {
		var keys [][]byte
		cursor := bucket.Cursor()
		for key, _ := cursor.Last(); key != nil && len(keys) < count; key, _ = cursor.Prev() {
			keys = append(keys, key)
		}
		for _, key := range keys {
			found = true
			if err := bucket.Delete(key); err != nil {
				return err
			}
		}
		return nil
	})
	return found, err
}
