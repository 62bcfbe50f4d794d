// A HAPI FHIR R4 server with its resources in memory: java -cp 'lib/*' Hapi.java PORT
// HAPI parses, checks and keeps them. It leaves searches and transactions to the application, so they are here.
import ca.uhn.fhir.context.*;
import ca.uhn.fhir.parser.StrictErrorHandler;
import ca.uhn.fhir.rest.annotation.*;
import ca.uhn.fhir.rest.api.server.RequestDetails;
import ca.uhn.fhir.rest.param.TokenParam;
import ca.uhn.fhir.rest.server.RestfulServer;
import ca.uhn.fhir.rest.server.exceptions.InvalidRequestException;
import ca.uhn.fhir.rest.server.provider.HashMapResourceProvider;
import java.net.InetSocketAddress;
import java.util.*;
import org.eclipse.jetty.ee10.servlet.*;
import org.eclipse.jetty.server.Server;
import org.hl7.fhir.r4.model.*;

public class Hapi {
    static final FhirContext FHIR = FhirContext.forR4();

    public static class Kept<T extends Resource> extends HashMapResourceProvider<T> {
        Kept(Class<T> type) { super(FHIR, type); }

        @Search
        public synchronized List<T> byIdentifier(@RequiredParam(name = "identifier") TokenParam wanted) {
            return getStoredResources().stream().filter(item -> has(item, wanted)).toList();
        }

        boolean has(T item, TokenParam wanted) {
            return FHIR.newTerser().getValues(item, "identifier", Identifier.class).stream().anyMatch(id ->
                wanted.getValue().equals(id.getValue())
                    && (wanted.getSystem() == null || wanted.getSystem().equals(id.getSystem())));
        }
    }

    static final Kept<Observation> OBSERVATIONS = new Kept<>(Observation.class);

    public static class Transactions {
        @Transaction
        public Bundle transaction(@TransactionParam Bundle bundle, RequestDetails request) {
            if (bundle.getType() != Bundle.BundleType.TRANSACTION) throw new InvalidRequestException("no transaction");
            for (var entry : bundle.getEntry()) {
                var call = entry.getRequest();
                if (call.getMethod() != Bundle.HTTPVerb.POST || !entry.getResource().fhirType().equals(call.getUrl()))
                    throw new InvalidRequestException("an entry is no POST to the type of its resource");
            }
            var response = new Bundle().setType(Bundle.BundleType.TRANSACTIONRESPONSE);
            for (var entry : bundle.getEntry()) {
                var id = OBSERVATIONS.create((Observation) entry.getResource(), request).getId();
                response.addEntry().getResponse().setStatus("201 Created").setLocation(id.getValue());
            }
            return response;
        }
    }

    public static void main(String[] arguments) throws Exception {
        FHIR.setPerformanceOptions(PerformanceOptionsEnum.DEFERRED_MODEL_SCANNING);
        FHIR.setParserErrorHandler(new StrictErrorHandler());
        var fhir = new RestfulServer(FHIR);
        fhir.registerProviders(new Kept<>(Patient.class), OBSERVATIONS, new Transactions());
        var context = new ServletContextHandler();
        var holder = new ServletHolder(fhir);
        holder.setInitOrder(1);
        context.addServlet(holder, "/fhir/*");
        var server = new Server(new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0])));
        server.setHandler(context);
        server.start();
        System.out.println("HAPI listens");
    }
}
