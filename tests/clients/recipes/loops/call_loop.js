// Repeats `call()` of the code block that it is appended to, and prints the time and the answer or error,
// or the length of a large answer.
async function repeat() {
  const answer = await call().catch(String);
  console.log(`answer ${Date.now() / 1000} ${answer.length > 10_000 ? `${answer.length} bytes` : answer}`);
  setTimeout(repeat, Number(process.argv[2]));
}
repeat();
