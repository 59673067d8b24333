// Repeats `call()` of a code block, and prints the time and the answer or error, or the length of a large answer.
package main

import (
	"fmt"
	"io"
	"os"
	"time"
)

func main() {
	pause, _ := time.ParseDuration(os.Args[1] + "ms")
	for {
		answer, err := readAnswer()
		if err != nil {
			answer = []byte(err.Error())
		}
		if len(answer) > 10_000 {
			answer = fmt.Appendf(nil, "%d bytes", len(answer))
		}
		fmt.Printf("answer %f %s\n", float64(time.Now().UnixMilli())/1000, answer)
		time.Sleep(pause)
	}
}

func readAnswer() ([]byte, error) {
	response, err := call()
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}
