package duramen.testing;

import java.util.Arrays;
import java.util.stream.Stream;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** The part of {@link EmbeddedDuramen} that JUnit calls. */
final class DuramenExtension implements ParameterResolver, BeforeEachCallback, AfterEachCallback, AfterAllCallback {
    private static final String SPRING = "org.springframework.test.context.junit.jupiter.SpringExtension";
    private static final ExtensionContext.Namespace NAMESPACE = ExtensionContext.Namespace.create(Duramen.class);

    /** Not closeable, because some versions of JUnit close such values of a store, and Spring's nodes must go on. */
    private record InUse(Duramen duramen) {}

    static Duramen start(EmbeddedDuramen wanted) {
        return Duramen.builder().nodes(wanted.nodes()).topics(wanted.topics()).flags(wanted.flags())
            .env(wanted.env()).start();
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Duramen.class
            && !(usesSpring(context) && SpringSupport.resolves(parameter, context));
    }

    @Override
    public Duramen resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return findOrStart(context);
    }

    @Override
    public void beforeEach(ExtensionContext context) {
        // After the test, asking Spring could load a new context in place of a dirty one.
        context.getStore(NAMESPACE).put(InUse.class, new InUse(findOrStart(context)));
    }

    @Override
    public void afterEach(ExtensionContext context) {
        InUse used = context.getStore(NAMESPACE).remove(InUse.class, InUse.class);
        if (used != null) {
            used.duramen().restore();
        }
    }

    @Override
    public void afterAll(ExtensionContext context) {
        Duramen owned = context.getStore(NAMESPACE).remove(context.getUniqueId(), Duramen.class);
        if (owned != null) {
            owned.close();
        }
    }

    private static Duramen findOrStart(ExtensionContext context) {
        if (usesSpring(context)) {
            return SpringSupport.bean(context);
        }
        ExtensionContext owner = outwards(context)
            .filter(each -> AnnotationSupport.isAnnotated(each.getElement(), EmbeddedDuramen.class))
            .findFirst().orElseThrow();
        var wanted = AnnotationSupport.findAnnotation(owner.getElement(), EmbeddedDuramen.class).orElseThrow();
        return owner.getStore(NAMESPACE).getOrComputeIfAbsent(owner.getUniqueId(), id -> start(wanted), Duramen.class);
    }

    /** Compares names, because Spring may be missing from the class path. */
    private static boolean usesSpring(ExtensionContext context) {
        return outwards(context)
            .flatMap(each -> AnnotationSupport.findRepeatableAnnotations(each.getElement(), ExtendWith.class).stream())
            .flatMap(extensions -> Arrays.stream(extensions.value()))
            .anyMatch(extension -> extension.getName().equals(SPRING));
    }

    private static Stream<ExtensionContext> outwards(ExtensionContext context) {
        return Stream.iterate(context, each -> each != null, each -> each.getParent().orElse(null));
    }
}
