/** Repeats `call()` of a code block, and prints the time and the answer or error, or the length of a large answer. */
class CallLoop {
    public static void main(String[] arguments) throws InterruptedException {
        while (true) {
            String answer;
            try {
                answer = Caller.call();
            } catch (Exception error) {
                answer = error.toString();
            }
            if (answer.length() > 10_000) {
                answer = answer.length() + " bytes";
            }
            System.out.println("answer " + System.currentTimeMillis() / 1000.0 + " " + answer);
            Thread.sleep(Long.parseLong(arguments[0]));
        }
    }
}
