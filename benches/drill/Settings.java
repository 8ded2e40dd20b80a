import com.google.gson.Gson;
import java.util.List;

/** Where a program of drill.py connects: to the first of the nodes, or to the primary that they name as Sentinels. */
record Settings(List<String> nodes, int db, boolean sentinel) {
    static Settings parse(String json) {
        return new Gson().fromJson(json, Settings.class);
    }
}
