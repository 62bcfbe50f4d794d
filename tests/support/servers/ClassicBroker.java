import org.apache.activemq.broker.BrokerService;
import org.apache.activemq.broker.region.policy.PolicyEntry;
import org.apache.activemq.broker.region.policy.PolicyMap;
import org.apache.activemq.command.ActiveMQQueue;

/** ActiveMQ Classic without a store. Arguments: the addresses on which it listens.
 *  A queue below `small.` blocks its senders after 2 kB. */
public class ClassicBroker {
    public static void main(String[] addresses) throws Exception {
        BrokerService broker = new BrokerService();
        broker.setPersistent(false);
        broker.setUseJmx(false);
        PolicyEntry small = new PolicyEntry();
        small.setMemoryLimit(2000);
        PolicyMap policies = new PolicyMap();
        policies.put(new ActiveMQQueue("small.>"), small);
        broker.setDestinationPolicy(policies);
        for (String address : addresses) broker.addConnector(address);
        broker.start();
        System.out.println("the broker serves");
        broker.waitUntilStopped();
    }
}
