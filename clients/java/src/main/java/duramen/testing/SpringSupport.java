package duramen.testing;

import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.springframework.beans.factory.support.DefaultSingletonBeanRegistry;
import org.springframework.context.ApplicationContext;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.test.context.ContextConfigurationAttributes;
import org.springframework.test.context.ContextCustomizer;
import org.springframework.test.context.ContextCustomizerFactory;
import org.springframework.test.context.MergedContextConfiguration;
import org.springframework.test.context.TestContextAnnotationUtils;
import org.springframework.test.context.junit.jupiter.SpringExtension;

/** The part of {@link EmbeddedDuramen} that Spring finds in {@code spring.factories}. No other class names Spring's. */
final class SpringSupport implements ContextCustomizerFactory {
    private static final String BEAN = "embeddedDuramen";

    /** Its {@code equals} is part of the key by which Spring caches contexts. */
    private record Customizer(EmbeddedDuramen wanted) implements ContextCustomizer {
        @Override
        public void customizeContext(ConfigurableApplicationContext context, MergedContextConfiguration configuration) {
            // The contexts of a hierarchy share the nodes of the topmost.
            ApplicationContext parent = context.getParent();
            Duramen duramen;
            if (parent != null && parent.containsBean(BEAN)) {
                duramen = parent.getBean(BEAN, Duramen.class);
            } else {
                var beans = (DefaultSingletonBeanRegistry) context.getBeanFactory();
                duramen = DuramenExtension.start(wanted);
                beans.registerSingleton(BEAN, duramen);
                // The first bean is destroyed last, after the clients.
                beans.registerDisposableBean(BEAN, duramen::close);
            }
            Map<String, Object> properties = Map.of("spring.kafka.bootstrap-servers", duramen.bootstrapServers());
            context.getEnvironment().getPropertySources().addFirst(new MapPropertySource(BEAN, properties));
        }
    }

    @Override
    public ContextCustomizer createContextCustomizer(Class<?> test, List<ContextConfigurationAttributes> attributes) {
        EmbeddedDuramen wanted = TestContextAnnotationUtils.findMergedAnnotation(test, EmbeddedDuramen.class);
        return wanted == null ? null : new Customizer(wanted);
    }

    static Duramen bean(ExtensionContext context) {
        return SpringExtension.getApplicationContext(context).getBean(BEAN, Duramen.class);
    }

    /** JUnit rejects a parameter that two extensions offer to resolve. */
    static boolean resolves(ParameterContext parameter, ExtensionContext context) {
        return new SpringExtension().supportsParameter(parameter, context);
    }
}
