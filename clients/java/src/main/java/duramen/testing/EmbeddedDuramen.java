package duramen.testing;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Starts duramen for a test class and its nested classes. Tests, constructors and lifecycle methods get it as a
 * parameter of type {@link Duramen}. After each test, faults are cleared and nodes that are down are started.
 *
 * <p>In a test of Spring the nodes belong to the application context: they are a bean, the property
 * {@code spring.kafka.bootstrap-servers} names them, and they run as long as Spring caches the context. Classes share
 * a context only if their annotations are equal.
 */
@Documented
@Inherited
@Target(ElementType.TYPE)
@Retention(RetentionPolicy.RUNTIME)
@ExtendWith(DuramenExtension.class)
public @interface EmbeddedDuramen {
    /** The number of nodes, from 1 to 7. */
    int nodes() default 1;

    /** Topics to create, each {@code NAME} or {@code NAME:PARTITIONS}. */
    String[] topics() default {};

    /** Further flags of {@code duramen serve}, for each node. */
    String[] flags() default {};

    /** Settings as variables, such as {@code DURAMEN_KAFKA_NUM_PARTITIONS=3}. */
    String[] env() default {};
}
