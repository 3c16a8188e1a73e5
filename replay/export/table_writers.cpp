// SPDX-License-Identifier: Apache-2.0
#include "replay/export/table_writers.hpp"

#include <fcntl.h>
#include <fmt/format.h>
#include <sqlite3.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cmath>
#include <cstdio>
#include <filesystem>

#include "actors/src/state/state_text.hpp"
#include "base/json_writer.hpp"
#include "base/temporary_directory.hpp"
#include "base/text.hpp"
#include "replay/export/exact_sql.hpp"
#include "replay/export/row_lookups.hpp"

namespace lockstep {
namespace {

using exact_sql::double_quoted;

std::string table_names(std::span<const ExportedTable> tables) {
  return join(tables, ", ", &ExportedTable::name);
}

/// The part of a writer that selects tables and publishes the output.
class TableWriter : public TableSink {
 public:
  TableWriter(TableOutput output, std::optional<TemporaryDirectory> scratch)
      : output_(std::move(output)), scratch_(std::move(scratch)) {}

 protected:
  Result<std::vector<bool>> select(std::span<const ExportedTable> tables) const {
    std::vector<bool> is_wanted(tables.size(), output_.tables.empty());
    for (const std::string& name : output_.tables) {
      const auto found = std::ranges::find(tables, name, &ExportedTable::name);
      if (found == tables.end())
        return fail(ErrorCode::usage,
                    fmt::format("there is no table {}; the tables are: {}", name, table_names(tables)));
      is_wanted[static_cast<std::size_t>(found - tables.begin())] = true;
    }
    return is_wanted;
  }

  [[nodiscard]] std::string unfinished_path() const { return scratch_ ? scratch_->path() + "/output" : ""; }

  Result<void> publish() const {
    if (!scratch_) return {};
    const auto rename = [&](unsigned flags) {
      return ::renameat2(AT_FDCWD, unfinished_path().c_str(), AT_FDCWD, output_.path.c_str(), flags) == 0;
    };
    // Some file systems, such as NFS, do not support the flag.
    if (rename(RENAME_NOREPLACE) || (errno == EINVAL && rename(0))) return {};
    return system_failure("create", output_.path, errno);
  }

  const TableOutput output_;

 private:
  std::optional<TemporaryDirectory> scratch_;
};

class TextTableWriter final : public TableWriter {
 public:
  using TableWriter::TableWriter;

  Result<std::vector<bool>> begin(std::span<const ExportedTable> tables) override {
    const std::vector<bool> is_wanted = LOCKSTEP_TRY(select(tables));
    const bool has_file_per_table = is_csv() && !output_.path.empty();
    if (is_csv() && !has_file_per_table && std::ranges::count(is_wanted, true) != 1)
      return fail(ErrorCode::usage,
                  "a CSV file holds one table; add --out DIR, or --table with one of: " + table_names(tables));
    if (has_file_per_table && ::mkdir(unfinished_path().c_str(), 0777) != 0) return write_error();
    targets_.resize(tables.size());
    for (std::size_t i = 0; i != tables.size(); ++i) {
      if (!is_wanted[i]) continue;
      if (!output_.path.empty() && (has_file_per_table || files_.empty())) {
        const std::string path = unfinished_path() + (has_file_per_table ? "/" + tables[i].name + ".csv" : "");
        if (!files_.emplace_back(std::fopen(path.c_str(), "wxe"), std::fclose)) return write_error();
      }
      targets_[i].file = files_.empty() ? stdout : files_.back().get();
      LOCKSTEP_TRY(begin_table(i, tables[i]));
    }
    return is_wanted;
  }

  Result<void> add(std::size_t table, std::span<const TableCell> row) override {
    line_.clear();
    if (is_csv())
      format_csv(row);
    else
      format_json(targets_[table], row);
    line_ += '\n';
    if (targets_[table].file == stdout && escapes_controls_) line_ = escape_controls(line_);
    if (std::fwrite(line_.data(), 1, line_.size(), targets_[table].file) != line_.size()) return write_error();
    return {};
  }

  Result<void> finish() override {
    for (const auto& file : files_)
      if (std::fflush(file.get()) != 0 || ::fsync(::fileno(file.get())) != 0) return write_error();
    return publish();
  }

 private:
  struct Target {
    std::FILE* file = nullptr;
    std::string name;
    std::vector<std::string> columns;
  };

  [[nodiscard]] bool is_csv() const { return output_.format == TableFormat::csv; }
  [[nodiscard]] std::unexpected<Error> write_error() const {
    return system_failure("write", output_.path.empty() ? "stdout" : output_.path, errno);
  }

  void format_csv(std::span<const TableCell> row) {
    for (const TableCell& cell : row) {
      if (&cell != row.data()) line_ += ',';
      if (cell.kind == TableCell::Kind::null) continue;
      const bool needs_quotes = cell.text.empty() || cell.text.find_first_of(",\"\r\n") != std::string::npos;
      line_ += needs_quotes ? double_quoted(cell.text) : cell.text;
    }
  }

  void format_json(const Target& table, std::span<const TableCell> row) {
    JsonWriter json(line_);
    json.begin_object();
    if (output_.names_tables) json.key("table").string(table.name);
    for (std::size_t i = 0; i != row.size(); ++i) {
      const TableCell& cell = row[i];
      json.key(table.columns[i]);
      if (cell.kind == TableCell::Kind::null)
        json.verbatim("null");
      else if (cell.kind != TableCell::Kind::string)
        json.verbatim(cell.text);
      else if (!json.try_string(cell.text))
        json.verbatim(detail::hex_json(cell.text));
    }
    json.end_object();
  }

  Result<void> begin_table(std::size_t index, const ExportedTable& table) {
    targets_[index].name = table.name;
    std::vector<TableCell> heading;
    for (const TableColumn& column : table.columns) {
      targets_[index].columns.push_back(column.name);
      heading.push_back({TableCell::Kind::string, column.name});
    }
    return is_csv() ? add(index, heading) : Result<void>();
  }

  std::vector<std::unique_ptr<std::FILE, int (*)(std::FILE*)>> files_;
  std::vector<Target> targets_;
  std::string line_;
  const bool escapes_controls_ = output_.is_for_people || ::isatty(STDOUT_FILENO) != 0;
};

using SqlStatement = std::unique_ptr<sqlite3_stmt, int (*)(sqlite3_stmt*)>;

class SqliteWriter : public TableWriter {
 public:
  using TableWriter::TableWriter;

  Result<std::vector<bool>> begin(std::span<const ExportedTable> tables) override {
    const std::vector<bool> is_wanted = LOCKSTEP_TRY(select(tables));
    LOCKSTEP_TRY(open());
    LOCKSTEP_TRY(create(tables, is_wanted));
    return is_wanted;
  }

  Result<void> add(std::size_t table, std::span<const TableCell> row) override {
    sqlite3_stmt* const insert = inserts_[table].get();
    for (std::size_t i = 0; i != row.size(); ++i)
      if (bind(insert, static_cast<int>(i) + 1, tables_[table].columns[i].type, row[i]) != SQLITE_OK) return error();
    if (sqlite3_step(insert) != SQLITE_DONE) return error();
    sqlite3_reset(insert);
    return {};
  }

  Result<void> finish() override {
    LOCKSTEP_TRY(execute("commit"));
    return publish();
  }

 protected:
  /// Without a path, SQLite creates a temporary file and removes it again.
  Result<void> open() {
    sqlite3* opened = nullptr;
    const int code = sqlite3_open_v2(unfinished_path().c_str(), &opened,
                                     SQLITE_OPEN_READWRITE | SQLITE_OPEN_CREATE | SQLITE_OPEN_NOMUTEX, nullptr);
    database_.reset(opened);
    if (code != SQLITE_OK) return error();
    // fts3_tokenizer() would let a query read and set addresses of functions.
    sqlite3_db_config(opened, SQLITE_DBCONFIG_ENABLE_FTS3_TOKENIZER, 0, nullptr);
    return execute("pragma journal_mode = off; pragma cache_size = -32768; begin");
  }

  /// Returns what follows the name in the definition of a column. SQLite would round a decimal or a large integer in a
  /// column of a numeric type.
  [[nodiscard]] virtual const char* declaration(TableColumn::Type type) const {
    constexpr const char* types[] = {" INTEGER", "", " TEXT", " REAL", " TEXT"};
    return types[std::to_underlying(type)];
  }

  Result<void> create(std::span<const ExportedTable> tables, const std::vector<bool>& is_wanted) {
    const auto define = [&](const TableColumn& each) { return double_quoted(each.name) + declaration(each.type); };
    tables_ = tables;
    for (const ExportedTable& table : tables) {
      inserts_.emplace_back(nullptr, sqlite3_finalize);
      if (!is_wanted[inserts_.size() - 1]) continue;
      const std::string name = double_quoted(table.name);
      LOCKSTEP_TRY(execute(fmt::format("create table {} ({})", name, join(table.columns, ", ", define))));
      const std::string values = join(table.columns, ", ", [](auto&) { return '?'; });
      inserts_.back() = prepare(fmt::format("insert into {} values ({})", name, values).c_str());
      if (inserts_.back() == nullptr) return error();
    }
    return {};
  }

  /// Returns null if `text` is invalid or has no statement. Sets `rest` to the text after the first statement.
  SqlStatement prepare(const char* text, const char** rest = nullptr) {
    sqlite3_stmt* statement = nullptr;
    sqlite3_prepare_v2(database(), text, -1, &statement, rest);
    return {statement, sqlite3_finalize};
  }

  Result<void> execute(const std::string& text) {
    if (sqlite3_exec(database(), text.c_str(), nullptr, nullptr, nullptr) != SQLITE_OK) return error();
    return {};
  }

  [[nodiscard]] sqlite3* database() const { return database_.get(); }
  [[nodiscard]] std::unexpected<Error> error() const {
    const std::string file = output_.path.empty() ? "a temporary database in " + large_temporary_root() : output_.path;
    return fail(ErrorCode::io, fmt::format("cannot write {}: {}", file, sqlite3_errmsg(database())));
  }

  virtual int bind(sqlite3_stmt* insert, int index, TableColumn::Type type, const TableCell& cell) const {
    using enum TableCell::Kind;
    const std::string& text = cell.text;
    if (cell.kind == null) return sqlite3_bind_null(insert, index);
    if (cell.kind == boolean) return sqlite3_bind_int(insert, index, text == "false" ? 0 : 1);
    if (type == TableColumn::Type::real && !text.ends_with("nan"))
      return sqlite3_bind_double(insert, index, std::strtod(text.c_str(), nullptr));
    if (cell.kind == number && type != TableColumn::Type::decimal)
      if (const auto integer = parse_decimal<std::int64_t>(text)) return sqlite3_bind_int64(insert, index, *integer);
    const bool is_ascii = std::ranges::all_of(text, [](signed char c) { return c > 0; });
    if (cell.kind == string && !is_ascii && (text.contains('\0') || !is_utf8(text)))
      return sqlite3_bind_blob64(insert, index, text.data(), text.size(), SQLITE_STATIC);
    return sqlite3_bind_text64(insert, index, text.data(), text.size(), SQLITE_STATIC, SQLITE_UTF8);
  }

 private:
  std::unique_ptr<sqlite3, int (*)(sqlite3*)> database_{nullptr, sqlite3_close_v2};
  std::span<const ExportedTable> tables_;
  std::vector<SqlStatement> inserts_;
};

/// Returns the size of the process's open temporary files, which SQLite deletes as soon as it has opened them.
std::uint64_t temporary_file_bytes() {
  std::uint64_t bytes = 0;
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd", ignored)) {
    struct stat file{};
    if (::stat(entry.path().c_str(), &file) == 0 && S_ISREG(file.st_mode) && file.st_nlink == 0)
      bytes += static_cast<std::uint64_t>(file.st_size);
  }
  return bytes;
}

/// Interrupts a query whose temporary files outgrow its input. A few lines of SQL can otherwise fill the disk.
class SpillLimit {
 public:
  /// Call after the tables have been loaded.
  explicit SpillLimit(sqlite3* database) : database_(database) {
    constexpr int instructions_per_call = 20;
    sqlite3_progress_handler(
        database, instructions_per_call,
        [](void* self) { return static_cast<SpillLimit*>(self)->is_exceeded() ? 1 : 0; }, this);
  }
  ~SpillLimit() { sqlite3_progress_handler(database_, 0, nullptr, nullptr); }
  SpillLimit(const SpillLimit&) = delete;
  SpillLimit& operator=(const SpillLimit&) = delete;

  [[nodiscard]] std::uint64_t bytes() const { return bytes_; }

 private:
  bool is_exceeded() {
    const auto now = std::chrono::steady_clock::now();
    if (now < next_check_) return false;
    next_check_ = now + std::chrono::milliseconds(10);
    return temporary_file_bytes() > bytes_;
  }

  sqlite3* database_;
  std::uint64_t bytes_ = (256U << 20U) + 5 * temporary_file_bytes();
  std::chrono::steady_clock::time_point next_check_;
};

class TableQuery final : public SqliteWriter {
 public:
  TableQuery(std::string query, TableSink& result)
      : SqliteWriter({}, std::nullopt), query_(std::move(query)), result_(result) {}

  Result<std::vector<bool>> begin(std::span<const ExportedTable> tables) override {
    LOCKSTEP_TRY(open());
    exact_sql::install(database(), decimals_, problem_);
    LOCKSTEP_TRY(create(tables, std::vector(tables.size(), true)));
    sqlite3_limit(database(), SQLITE_LIMIT_ATTACHED, 0);
    const char* rest = "";
    statement_ = prepare(query_.c_str(), &rest);
    if (statement_ == nullptr && sqlite3_errcode(database()) != SQLITE_OK)
      return fail(ErrorCode::usage,
                  fmt::format("the query is invalid: {}; the tables are {}, and `select sql from sqlite_schema` lists "
                              "their columns",
                              sqlite3_errmsg(database()), table_names(tables)));
    if (statement_ == nullptr || sqlite3_stmt_readonly(statement_.get()) == 0 ||
        sqlite3_column_count(statement_.get()) == 0 || prepare(rest) != nullptr ||
        sqlite3_errcode(database()) != SQLITE_OK)
      return fail(ErrorCode::usage, "the query must be one statement that only reads, such as SELECT");
    for (int i = 0; i != sqlite3_column_count(statement_.get()); ++i)
      result_table_.columns.push_back({sqlite3_column_name(statement_.get(), i)});
    const std::string rewritten = LOCKSTEP_TRY(exact_sql::rewrite(query_));
    statement_ = prepare(rewritten.c_str());
    if (statement_ == nullptr)
      return fail(ErrorCode::usage, fmt::format("the query cannot be run exactly: {}", sqlite3_errmsg(database())));
    // A rowid counts the rows that were loaded, so it needs all of them.
    const bool has_rowid = mentions("rowid") || mentions("oid") || mentions("_rowid_");
    lookups_.resize(tables.size());
    if (!has_rowid) {
      outline_ = exact_sql::outline(query_);
      lookups_ = LOCKSTEP_TRY(find_row_lookups(tables, rewritten, outline_));
    }
    // Only an aggregate has a result while its table is empty.
    if (outline_.limit && count_result_rows() != 0U) outline_.limit.reset();
    if (outline_.limit) next_trial_rows_ = outline_.limit->offset + outline_.limit->rows;
    std::vector<bool> is_wanted;
    for (std::size_t i = 0; i != tables.size(); ++i) {
      is_wanted.push_back(mentions(tables[i].name));
      if (tables[i].messages != nullptr) decimals_.merge(tables[i].messages->decimal_fields());
      for (const std::vector<std::size_t>& columns : lookups_[i].indexes)
        indexes_.push_back({i, tables[i].name, columns, tables[i].columns});
    }
    return is_wanted;
  }

  [[nodiscard]] std::vector<KeyFilter> key_filters(std::size_t table) const override { return lookups_[table].filters; }
  [[nodiscard]] bool is_descending() const override { return outline_.limit && outline_.limit->is_descending; }

  /// Tries a query with a limit whenever the number of loaded rows has doubled.
  [[nodiscard]] bool has_enough_rows() override {
    if (!outline_.limit || loaded_rows_ < next_trial_rows_) return false;
    next_trial_rows_ = 2 * loaded_rows_;
    return count_result_rows() == outline_.limit->rows;
  }

  Result<void> add(std::size_t table, std::span<const TableCell> row) override {
    // An index would skip the comparisons that report a number which was mistaken for text.
    const auto is_ambiguous = [&](std::size_t column) {
      return row[column].kind == TableCell::Kind::string && exact_sql::spells_number(row[column].text);
    };
    for (Index& index : indexes_)
      if (index.table == table) std::erase_if(index.columns, is_ambiguous);
    ++loaded_rows_;
    return SqliteWriter::add(table, row);
  }

  Result<void> finish() override {
    LOCKSTEP_TRY(create_indexes());
    sqlite3_stmt* const statement = statement_.get();
    LOCKSTEP_TRY(result_.begin({&result_table_, 1}));
    std::vector<TableCell> row(result_table_.columns.size());
    const SpillLimit limit(database());
    while (true) {
      const int code = sqlite3_step(statement);
      if (!problem_.empty()) return fail(ErrorCode::usage, "the query failed: " + problem_);
      if (code == SQLITE_DONE) return result_.finish();
      if (code == SQLITE_INTERRUPT)
        return fail(ErrorCode::usage, fmt::format("the query needs more than {} MiB of temporary files; narrow it, or "
                                                  "export the tables and query them elsewhere",
                                                  limit.bytes() >> 20U));
      if (code != SQLITE_ROW)
        return fail(code == SQLITE_ERROR ? ErrorCode::usage : ErrorCode::io,
                    fmt::format("the query failed: {}", sqlite3_errmsg(database())));
      for (int i = 0; TableCell& cell : row) cell = exact_sql::result_cell(sqlite3_column_value(statement, i++));
      LOCKSTEP_TRY(result_.add(0, row));
    }
  }

 private:
  struct Index {
    std::size_t table;
    std::string table_name;
    std::vector<std::size_t> columns;
    std::vector<TableColumn> all_columns;
  };

  /// Runs the query on the rows so far. Returns nullopt if it fails.
  std::optional<std::uint64_t> count_result_rows() {
    const SpillLimit limit(database());
    std::uint64_t rows = 0;
    while (sqlite3_step(statement_.get()) == SQLITE_ROW) ++rows;
    problem_.clear();
    if (sqlite3_reset(statement_.get()) != SQLITE_OK) return std::nullopt;
    return rows;
  }

  Result<void> create_indexes() {
    for (std::size_t i = 0; i != indexes_.size(); ++i) {
      const Index& index = indexes_[i];
      if (index.columns.empty()) continue;
      const auto name_of = [&](std::size_t column) { return double_quoted(index.all_columns[column].name); };
      LOCKSTEP_TRY(execute(fmt::format("create index \"lookup {}\" on {} ({})", i, double_quoted(index.table_name),
                                       join(index.columns, ", ", name_of))));
    }
    return {};
  }

  /// Searches the text, because SQLite's authorizer does not report a table that is read only by JOIN ... USING.
  [[nodiscard]] bool mentions(const std::string& name) const {
    const auto is_in_name = [](unsigned char c) { return std::isalnum(c) != 0 || c == '_'; };
    for (const char* at = query_.c_str(); (at = ::strcasestr(at, name.c_str())) != nullptr; ++at)
      if (!is_in_name(static_cast<unsigned char>(at[name.size()]))) return true;
    return false;
  }

  [[nodiscard]] const char* declaration(TableColumn::Type) const override { return " COLLATE decimal"; }

  int bind(sqlite3_stmt* insert, int index, TableColumn::Type type, const TableCell& cell) const override {
    using enum TableCell::Kind;
    const auto bind_text = [&](const std::string& text) {
      return sqlite3_bind_text64(insert, index, text.data(), text.size(), SQLITE_TRANSIENT, SQLITE_UTF8);
    };
    const bool is_real = type == TableColumn::Type::real;
    if (cell.kind == boolean) return bind_text(exact_sql::stored_number(cell.text == "false" ? "0" : "1", false));
    if (cell.kind == number || (is_real && cell.text.ends_with("inf")))
      return bind_text(exact_sql::stored_number(cell.text, is_real));
    if (cell.kind == json) return bind_text(exact_sql::stored_json(cell.text));
    if (exact_sql::is_stored_number(cell.text))
      return sqlite3_bind_blob64(insert, index, cell.text.data(), cell.text.size(), SQLITE_STATIC);
    return SqliteWriter::bind(insert, index, type, cell);
  }

  std::string query_;
  TableSink& result_;
  ExportedTable result_table_{"result"};
  exact_sql::QueryOutline outline_;
  std::uint64_t loaded_rows_ = 0;
  std::uint64_t next_trial_rows_ = 0;
  std::vector<RowLookups> lookups_;  // For each table.
  std::vector<Index> indexes_;
  exact_sql::DecimalFields decimals_;
  std::string problem_;
  SqlStatement statement_{nullptr, sqlite3_finalize};
};

}  // namespace

Result<std::unique_ptr<TableSink>> make_table_writer(TableOutput output) {
  while (output.path.size() > 1 && output.path.ends_with('/')) output.path.pop_back();
  std::optional<TemporaryDirectory> scratch;
  if (!output.path.empty()) {
    if (::access(output.path.c_str(), F_OK) == 0)
      return fail(ErrorCode::usage, fmt::format("{} exists; remove it, or choose another name", output.path));
    scratch.emplace(
        LOCKSTEP_TRY(TemporaryDirectory::create(".export", std::filesystem::absolute(output.path).parent_path())));
  }
  if (output.format != TableFormat::sqlite)
    return std::make_unique<TextTableWriter>(std::move(output), std::move(scratch));
  if (!scratch) return fail(ErrorCode::usage, "an SQLite database cannot be written to stdout; add --out FILE");
  return std::make_unique<SqliteWriter>(std::move(output), std::move(scratch));
}

std::unique_ptr<TableSink> make_table_query(std::string query, TableSink& result) {
  return std::make_unique<TableQuery>(std::move(query), result);
}

}  // namespace lockstep
