package shop;

import com.auth0.jwt.JWT;
import com.auth0.jwt.algorithms.Algorithm;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.interfaces.ECPrivateKey;
import java.time.Instant;
import org.springframework.boot.ssl.pem.PemContent;

/** Signs tokens with the file that {@code lanyinglog key add NAME} has written. */
record Signer(String name, String cluster, Algorithm algorithm) {
    static Signer load(String name, String cluster) throws IOException {
        var key = (ECPrivateKey) PemContent.of(Files.readString(Path.of(name + ".pem"))).getPrivateKey();
        return new Signer(name, cluster, Algorithm.ECDSA256(null, key));
    }

    String tokenFor(String user) {
        Instant now = Instant.now();
        return JWT.create().withIssuer(name).withAudience(cluster).withSubject(user)
            .withIssuedAt(now).withExpiresAt(now.plusSeconds(3_600)).sign(algorithm);
    }
}
