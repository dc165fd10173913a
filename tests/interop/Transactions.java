// Runs multi-row transactions with Kudu's Java client. It reads one command from each line, and prints it when it is done:
//   begin | insert TABLE FIRST END | commit | abort
import java.io.*;
import org.apache.kudu.client.*;

public class Transactions {
  static final long PATIENCE_MS = 120_000;

  public static void main(String[] arguments) throws Exception {
    KuduClient client = new KuduClient.KuduClientBuilder(arguments[0]).defaultOperationTimeoutMs(PATIENCE_MS)
        .defaultAdminOperationTimeoutMs(PATIENCE_MS).build();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
    KuduTransaction transaction = null;
    for (String line; (line = input.readLine()) != null; System.out.println(line)) {
      String[] words = line.split(" ");
      if (words[0].equals("begin")) {
        transaction = client.newTransaction();
      } else if (words[0].equals("commit")) {
        transaction.commit();
      } else if (words[0].equals("abort")) {
        transaction.rollback();
      } else {
        KuduTable table = client.openTable(words[1]);
        KuduSession session = transaction.newKuduSession();
        session.setFlushMode(SessionConfiguration.FlushMode.MANUAL_FLUSH);
        for (int id = Integer.parseInt(words[2]); id < Integer.parseInt(words[3]); id++) {
          Insert insert = table.newInsert();
          insert.getRow().addLong("id", id);
          insert.getRow().addString("text", "transaction " + id);
          session.apply(insert);
        }
        for (OperationResponse response : session.flush()) {
          if (response.hasRowError() && !response.getRowError().getErrorStatus().isAlreadyPresent()) {
            throw new IllegalStateException(response.getRowError().toString());
          }
        }
      }
    }
  }
}
