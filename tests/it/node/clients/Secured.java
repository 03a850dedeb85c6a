import java.net.URI;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import javax.net.ssl.HttpsURLConnection;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * Requests /version over mutual TLS with Java's own verifier, and prints the HTTP status.
 *
 * <p>Usage: java Secured.java HOST:PORT CERTIFICATE_DIRECTORY
 */
public class Secured {
    public static void main(String[] arguments) throws Exception {
        Path directory = Path.of(arguments[1]);
        String pem = Files.readString(directory.resolve("client-key.pem"));
        byte[] der = Base64.getMimeDecoder().decode(pem.replaceAll("-----[A-Z ]+-----", ""));
        var key = KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(der));

        char[] password = "unused".toCharArray();
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        store.setKeyEntry("client", key, password, read(directory.resolve("client.pem")));
        store.setCertificateEntry("ca", read(directory.resolve("ca.pem"))[0]);
        var keys = KeyManagerFactory.getInstance("SunX509");
        keys.init(store, password);
        var trust = TrustManagerFactory.getInstance("PKIX");
        trust.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);

        var url = URI.create("https://" + arguments[0] + "/version").toURL();
        var connection = (HttpsURLConnection) url.openConnection();
        connection.setSSLSocketFactory(context.getSocketFactory());
        System.out.println(connection.getResponseCode());
    }

    private static Certificate[] read(Path file) throws Exception {
        try (var input = Files.newInputStream(file)) {
            var all = CertificateFactory.getInstance("X.509").generateCertificates(input);
            return all.toArray(new Certificate[0]);
        }
    }
}
