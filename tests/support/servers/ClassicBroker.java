import org.apache.activemq.broker.BrokerService;

/** ActiveMQ Classic without a store. Arguments: the addresses on which it listens. */
public class ClassicBroker {
    public static void main(String[] addresses) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setPersistent(false);
        broker.setUseJmx(false);
        for (String address : addresses) broker.addConnector(address);
        broker.start();
        System.out.println("the broker serves");
        broker.waitUntilStopped();
    }
}
