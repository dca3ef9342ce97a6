import com.sun.source.util.JavacTask;
import java.util.List;
import java.util.stream.Collectors;
import javax.lang.model.element.Element;
import javax.lang.model.element.ExecutableElement;
import javax.lang.model.element.Modifier;
import javax.lang.model.element.TypeElement;
import javax.lang.model.element.VariableElement;
import javax.tools.ToolProvider;

/**
 * Prints the public classes and members of the given sources as facts. Unlike javap it needs none of their libraries,
 * because the compiler stops after the declarations, and keeps the name of a type that it lacks.
 */
class PublicMembers {
  static JavacTask task;

  public static void main(String[] files) {
    var compiler = ToolProvider.getSystemJavaCompiler();
    var sources = compiler.getStandardFileManager(null, null, null).getJavaFileObjects(files);
    var options = List.of("-proc:none", "-encoding", "UTF-8", "--class-path", "none");
    task = (JavacTask) compiler.getTask(null, null, missingLibrary -> {}, options, null, sources);
    for (Element type : task.getElements().getPackageElement("lanyinglog").getEnclosedElements()) {
      if (isVisible(type)) printType((TypeElement) type);
    }
  }

  static void printType(TypeElement type) {
    String owner = plain(type);
    print(owner, type.getKind() + plain(type.getTypeParameters().isEmpty() ? "" : type.getTypeParameters()));
    if (!type.getModifiers().contains(Modifier.FINAL)) print(owner + " is not final", "");
    printSupertypes(owner, type);
    var members = task.getElements().getAllMembers(type).stream().filter(PublicMembers::isVisible).toList();
    if (type.getKind().isInterface()) { // one more would break the classes that implement it
      long count = members.stream().filter(member -> member.getModifiers().contains(Modifier.ABSTRACT)).count();
      print(owner + " abstract methods", "" + count);
    }
    for (Element member : members) {
      if (!member.getEnclosingElement().toString().startsWith("lanyinglog.")) continue;
      String name = owner + "." + member.getSimpleName();
      String access = member.getModifiers().contains(Modifier.PUBLIC) ? "" : "protected ";
      String modifiers = access + (member.getModifiers().contains(Modifier.STATIC) ? "static " : "");
      if (member instanceof TypeElement nested) {
        printType(nested);
      } else if (member instanceof ExecutableElement method) {
        String parameters =
            method.getParameters().stream().map(parameter -> plain(parameter.asType())).collect(Collectors.joining(", "));
        if (method.isVarArgs()) parameters = parameters.replaceAll("\\[]$", "...");
        String thrown = method.getThrownTypes().isEmpty() ? "" : " throws " + plain(method.getThrownTypes());
        print(name + "(" + parameters + ")", modifiers + plain(method.getReturnType()) + thrown);
      } else if (member instanceof VariableElement field) {
        print(name, modifiers + plain(field.asType()));
      }
    }
  }

  static void printSupertypes(String owner, Element type) {
    for (var supertype : task.getTypes().directSupertypes(type.asType())) {
      Element declared = task.getTypes().asElement(supertype);
      if (isVisible(declared) && !plain(declared).equals("Object")) print(owner + " is a " + plain(declared), "");
      printSupertypes(owner, declared);
    }
  }

  static boolean isVisible(Element element) {
    return element.getModifiers().contains(Modifier.PUBLIC) || element.getModifiers().contains(Modifier.PROTECTED);
  }

  /** Without packages and annotations, which compilers print in different ways. */
  static String plain(Object type) {
    return type.toString().replaceAll("@[\\w.]+ ?", "").replaceAll("\\b([a-z]\\w*\\.)+(?=[A-Z])", "");
  }

  static void print(String name, String value) {
    System.out.println("java " + name + (value.isEmpty() ? "" : " = " + value));
  }
}
