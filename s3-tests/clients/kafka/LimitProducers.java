import module java.base;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;

/** Sets a quota. The arguments are the client's properties, a user, and bytes per second. */
void main(String[] words) throws Exception {
    var settings = new Properties();
    settings.load(new StringReader(words[0]));
    var user = new ClientQuotaEntity(Map.of(ClientQuotaEntity.USER, words[1]));
    var limit = new ClientQuotaAlteration.Op("producer_byte_rate", Double.valueOf(words[2]));
    try (var admin = Admin.create(settings)) {
        admin.alterClientQuotas(List.of(new ClientQuotaAlteration(user, List.of(limit)))).all().get();
    }
}
