// Kudu's Java client in a secured cluster. Arguments: the masters, and the ticket cache, which it deletes half-way.
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import org.apache.kudu.ColumnSchema.ColumnSchemaBuilder;
import org.apache.kudu.Schema;
import org.apache.kudu.Type;
import org.apache.kudu.client.*;
import org.apache.kudu.client.AsyncKuduClient.EncryptionPolicy;

public class SecuredRows {
    public static void main(String[] arguments) throws Exception {
        byte[] credentials;
        try (KuduClient client = connect(arguments[0], EncryptionPolicy.REQUIRED)) {
            Schema schema = new Schema(List.of(new ColumnSchemaBuilder("id", Type.INT64).key(true).build()));
            KuduTable table = client.createTable("java", schema,
                new CreateTableOptions().addHashPartitions(List.of("id"), 3).setNumReplicas(3));
            KuduSession session = client.newSession();
            for (long id = 0; id < 20; id++) {
                Insert insert = table.newInsert();
                insert.getRow().addLong("id", id);
                session.apply(insert);
            }
            System.out.println("owner " + table.getOwner());
            credentials = client.exportAuthenticationCredentials();
        }
        Files.delete(Path.of(arguments[1]));
        try (KuduClient client = connect(arguments[0], EncryptionPolicy.OPTIONAL)) {    // as an executor of Spark
            client.importAuthenticationCredentials(credentials);
            int count = 0;
            for (RowResult row : client.newScannerBuilder(client.openTable("java")).build()) {
                count++;
            }
            System.out.println("by token " + count);
        }
        try (KuduClient client = connect(arguments[0], EncryptionPolicy.OPTIONAL)) {
            client.openTable("java");
        } catch (KuduException refused) {
            System.out.println("refused " + refused.getMessage().contains("Kerberos"));
        }
    }

    static KuduClient connect(String masters, EncryptionPolicy policy) {
        return new KuduClient.KuduClientBuilder(masters).encryptionPolicy(policy).connectionNegotiationTimeoutMs(60_000)
            .defaultAdminOperationTimeoutMs(90_000).defaultOperationTimeoutMs(90_000).build();
    }
}
