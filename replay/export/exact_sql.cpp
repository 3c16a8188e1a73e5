// SPDX-License-Identifier: Apache-2.0
#include "replay/export/exact_sql.hpp"

#include <fmt/format.h>
#include <sqlite3.h>

#include <algorithm>
#include <boost/multiprecision/cpp_int.hpp>
#include <charconv>
#include <cmath>
#include <optional>
#include <ranges>
#include <stdexcept>
#include <vector>

#include "actors/src/time_text.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"

namespace lockstep::exact_sql {
namespace {

// Numbers.

using BigInt = boost::multiprecision::number<boost::multiprecision::cpp_int_backend<>, boost::multiprecision::et_off>;

/// A stored number is this prefix, the digits without trailing zeros, the Kind, and the scale as three digits. SQLite
/// skips the prefix as white space if it tests the value for truth. Equal numbers have equal lengths, which the Bloom
/// filters of SQLite 3.38 to 3.41 assume.
constexpr std::string_view prefix = "\f\r\f";
constexpr std::string_view prefix_in_json = R"("\f\r\f)";
constexpr std::size_t suffix_bytes = 4;
constexpr std::size_t max_digits = 999;
constexpr std::size_t quotient_decimals = 18;
constexpr std::size_t digits_of_double = 15;

struct QueryError : std::runtime_error {
  using runtime_error::runtime_error;
};

BigInt power_of_ten(std::size_t exponent) {
  return boost::multiprecision::pow(BigInt(10), static_cast<unsigned>(exponent));
}

bool is_digits(std::string_view text) {
  return text.find_first_not_of("0123456789") == text.npos;
}

/// Unlike parse_decimal(), accepts leading zeros.
template <class Integer>
std::optional<Integer> parse_padded(std::string_view text) {
  Integer value = 0;
  const auto [rest, error] = std::from_chars(text.begin(), text.end(), value);
  return error == std::errc{} && rest == text.end() ? std::optional(value) : std::nullopt;
}

struct Number {
  /// The result of an operation has the greater kind. A `real` is exact too. It differs only in JSON output.
  enum class Kind : char { integer = 'i', real = 'r', decimal = 'x' };

  BigInt units;
  std::size_t scale = 0;  ///< The number of decimal places.
  Kind kind = Kind::integer;

  /// Parses an SQL or JSON number. One with a point or an exponent gets the kind `fractional`.
  static std::optional<Number> parse(std::string_view text, Kind fractional = Kind::real) {
    const bool is_negative = text.starts_with('-');
    if (is_negative || text.starts_with('+')) text.remove_prefix(1);
    const std::size_t e = std::min(text.find_first_of("eE"), text.size());
    const std::size_t point = std::min(text.find('.'), e);
    std::string_view power = e == text.size() ? "0" : text.substr(e + 1);
    if (power.starts_with('+')) power.remove_prefix(1);
    const auto exponent = parse_padded<std::int16_t>(power);
    std::string digits = std::string(text.substr(0, point)).append(text.substr(0, e).substr(std::min(point + 1, e)));
    if (!exponent || digits.empty() || !is_digits(digits)) return std::nullopt;
    if (digits.size() + static_cast<std::size_t>(std::abs(*exponent)) > max_digits) return std::nullopt;
    const int scale = static_cast<int>(digits.size() - point) - *exponent;
    digits.append(static_cast<std::size_t>(std::max(-scale, 0)), '0');
    digits.erase(0, std::min(digits.find_first_not_of('0'), digits.size() - 1));  // A leading zero means octal.
    const BigInt units(digits);
    return Number{is_negative ? -units : units, static_cast<std::size_t>(std::max(scale, 0)),
                  point == text.size() ? Kind::integer : fractional};
  }

  [[nodiscard]] BigInt units_at(std::size_t larger_scale) const {
    return larger_scale == scale ? units : units * power_of_ten(larger_scale - scale);
  }

  /// Removes trailing zeros, but keeps `least_scale` decimal places.
  [[nodiscard]] Number trimmed(std::size_t least_scale) const {
    Number result = *this;
    for (; result.scale > least_scale && result.units % 10 == 0; --result.scale) result.units /= 10;
    return result;
  }

  [[nodiscard]] std::string stored() const {
    const Number shortest = trimmed(0);
    std::string digits = abs(shortest.units).str();
    if (digits.size() > max_digits || scale > max_digits)
      throw QueryError(fmt::format("a number has more than {} digits", max_digits));
    if (digits.size() <= shortest.scale) digits.insert(0, shortest.scale + 1 - digits.size(), '0');
    if (shortest.scale != 0) digits.insert(digits.size() - shortest.scale, ".");
    return fmt::format("{}{}{}{}{:03}", prefix, units < 0 ? "-" : "", digits, static_cast<char>(kind), scale);
  }
};

/// The parts of a stored number.
struct Stored {
  std::string_view digits;
  Number::Kind kind;
  std::size_t scale;

  static std::optional<Stored> parse(std::string_view text) {
    if (!text.starts_with(prefix) || text.size() <= prefix.size() + suffix_bytes) return std::nullopt;
    const std::string_view suffix = text.substr(text.size() - suffix_bytes);
    const auto scale = parse_padded<std::size_t>(suffix.substr(1));
    if (!scale) return std::nullopt;
    return Stored{text.substr(prefix.size(), text.size() - prefix.size() - suffix_bytes),
                  static_cast<Number::Kind>(suffix[0]), *scale};
  }

  /// Returns the digits with their trailing zeros.
  [[nodiscard]] std::string text() const {
    std::string text(digits);
    if (scale == 0) return text;
    if (!text.contains('.')) text += '.';
    text.resize(text.find('.') + 1 + scale, '0');
    return text;
  }
  [[nodiscard]] std::optional<std::int64_t> integer() const {
    return kind == Number::Kind::integer ? parse_decimal<std::int64_t>(digits) : std::nullopt;
  }
  [[nodiscard]] bool is_infinite() const { return digits.ends_with("inf"); }
  [[nodiscard]] double real() const { return std::strtod(std::string(digits).c_str(), nullptr); }
  /// Returns true if real() prints as the same number.
  [[nodiscard]] bool fits_double() const {
    const auto nearest = Number::parse(fmt::format("{}", real()));
    return is_infinite() || (nearest && parse(nearest->stored())->digits == digits);
  }

  [[nodiscard]] int compare(const Stored& other) const {
    const auto magnitude = [](const Stored& number) {
      return std::tuple(number.is_infinite(), std::min(number.digits.find('.'), number.digits.size()), number.digits);
    };
    if (digits == other.digits) return 0;
    const int sign = digits.starts_with('-') ? -1 : 1;
    if (digits.starts_with('-') != other.digits.starts_with('-')) return sign;
    return magnitude(*this) < magnitude(other) ? -sign : sign;
  }
};

/// Returns `dividend / divisor`, rounded half away from zero.
BigInt rounded_quotient(const BigInt& dividend, const BigInt& divisor) {
  const BigInt magnitude = (2 * abs(dividend) + abs(divisor)) / (2 * abs(divisor));
  return (dividend < 0) == (divisor < 0) ? magnitude : -magnitude;
}

Number divide(const Number& dividend, const Number& divisor) {
  const std::size_t scale = dividend.scale + quotient_decimals + abs(divisor.units).str().size();
  const BigInt units = rounded_quotient(dividend.units_at(scale + divisor.scale), divisor.units);
  return Number{units, scale, std::max({dividend.kind, divisor.kind, Number::Kind::real})}.trimmed(dividend.scale);
}

/// Applies a binary operator of SQL. Returns nullopt, which means NULL, for a division by zero.
std::optional<Number> compute(std::string_view op, const Number& left, const Number& right) {
  const Number::Kind kind = std::max(left.kind, right.kind);
  if (op == "*") return Number{left.units * right.units, left.scale + right.scale, kind};
  const std::size_t scale = std::max(left.scale, right.scale);
  const BigInt a = left.units_at(scale);
  const BigInt b = right.units_at(scale);
  if (op == "+") return Number{a + b, scale, kind};
  if (op == "-") return Number{a - b, scale, kind};
  if ((op == "/" || op == "%") && b == 0) return std::nullopt;
  if (op == "%") return Number{a % b, scale, kind};
  if (op == "/") return kind == Number::Kind::integer ? Number{a / b} : divide(left, right);
  if (kind != Number::Kind::integer) throw QueryError(fmt::format("the operator {} needs integers", op));
  if (op == "&") return Number{a & b};
  if (op == "|") return Number{a | b};
  if (b < 0 || b > 128) throw QueryError("a shift must be by 0 to 128 bits");
  return Number{op == "<<" ? a << b.convert_to<unsigned>() : a >> b.convert_to<unsigned>()};
}

// Values of SQLite.

std::string_view text_of(sqlite3_value* value) {
  const auto* const text = reinterpret_cast<const char*>(sqlite3_value_text(value));
  return {text, static_cast<std::size_t>(sqlite3_value_bytes(value))};
}

bool is_null(sqlite3_value* value) {
  return sqlite3_value_type(value) == SQLITE_NULL;
}

std::optional<Stored> stored_in(sqlite3_value* value) {
  return sqlite3_value_type(value) == SQLITE_TEXT ? Stored::parse(text_of(value)) : std::nullopt;
}

/// Undoes to_document().
std::string plain_text(std::string_view text) {
  std::string plain;
  for (std::size_t at = text.find(prefix_in_json); at != text.npos; at = text.find(prefix_in_json)) {
    plain += text.substr(0, at);
    text.remove_prefix(at + prefix_in_json.size());
    const std::size_t end = text.find('"');
    const std::string content = std::string(prefix).append(text.substr(0, end));
    if (const auto number = end != text.npos ? Stored::parse(content) : std::nullopt) {
      plain += number->kind == Number::Kind::decimal ? '"' + number->text() + '"' : number->text();
      text.remove_prefix(end + 1);
    } else {
      plain += prefix_in_json;
    }
  }
  return plain.append(text);
}

/// Reads a stored number, or text that spells a number.
Number number_in(sqlite3_value* value) {
  const auto stored = stored_in(value);
  const std::string text = stored ? stored->text() : plain_text(text_of(value));
  auto number = Number::parse(text, Number::Kind::decimal);
  if (text == "nan") throw QueryError("a value is NaN; to treat it as null, write nullif(COLUMN, 'nan')");
  if (!number) throw QueryError(fmt::format("'{:.40}' is not a decimal or an integer", escape_controls(text)));
  if (stored) number->kind = stored->kind;
  return *number;
}

/// One call of an SQL function.
struct Call {
  sqlite3_context* context;
  std::span<sqlite3_value*> arguments;

  sqlite3_value* operator[](std::size_t index) const { return arguments[index]; }
  [[nodiscard]] bool has_null() const { return std::ranges::any_of(arguments, is_null); }
  void set_result(std::string_view text) const {
    sqlite3_result_text64(context, text.empty() ? "" : text.data(), text.size(), SQLITE_TRANSIENT, SQLITE_UTF8);
  }
  void return_first_argument() const { sqlite3_result_value(context, arguments[0]); }
};

template <void (*function)(const Call&)>
void call(sqlite3_context* context, int count, sqlite3_value** arguments) {
  try {
    function({context, {arguments, static_cast<std::size_t>(count)}});
  } catch (const QueryError& error) {
    sqlite3_result_error(context, error.what(), -1);
  }
}

/// Converts a number of SQLite to a stored number.
void from_native(const Call& call) {
  if (sqlite3_value_type(call[0]) == SQLITE_INTEGER)
    return call.set_result(stored_number(std::to_string(sqlite3_value_int64(call[0])), false));
  if (sqlite3_value_type(call[0]) == SQLITE_FLOAT)
    return call.set_result(stored_number(fmt::format("{}", sqlite3_value_double(call[0])), true));
  call.return_first_argument();
}

/// Converts a value for a function of SQLite. A number that SQLite cannot hold becomes its digits.
void to_native(const Call& call) {
  const auto number = stored_in(call[0]);
  if (!number) {
    const bool has_numbers = sqlite3_value_type(call[0]) == SQLITE_TEXT && text_of(call[0]).contains(prefix_in_json);
    if (has_numbers) return call.set_result(plain_text(text_of(call[0])));
    return call.return_first_argument();
  }
  if (number->integer()) return sqlite3_result_int64(call.context, *number->integer());
  if (number->kind == Number::Kind::real && number->fits_double())
    return sqlite3_result_double(call.context, number->real());
  call.set_result(number->text());
}

/// Like to_native(), for an argument of printf() whose format is the second argument. printf() would round a large
/// number, or clamp it to 64 bits.
void to_printed(const Call& call) {
  constexpr std::size_t max_whole_digits = 11;  // A double then has four decimal places to spare.
  const auto number = stored_in(call[0]);
  if (!number || std::min(number->digits.find('.'), number->digits.size()) <= max_whole_digits) return to_native(call);
  std::string_view format = text_of(call[1]);
  for (std::size_t at = format.find('%'); at != format.npos; at = format.find('%')) {
    const std::size_t type = format.find_first_not_of("-+ #!,.*0123456789l", at + 1);
    if (type == format.npos) break;
    const bool is_real = std::string_view("feEgG").contains(format[type]);
    const bool is_integer = std::string_view("diuxXo").contains(format[type]);
    if ((is_real && !number->fits_double()) || (is_integer && !number->integer()))
      throw QueryError(fmt::format("{} has too many digits for printf(); print it with %s", number->text()));
    format.remove_prefix(type + 1);
  }
  to_native(call);
}

/// Calls visit(token, member) for each string, number and other character. `member` is the latest name of a member.
void for_each_json_token(std::string_view json, const auto& visit) {
  for (std::string_view member; !json.empty();) {
    std::size_t length = std::max<std::size_t>(json.find_first_not_of("0123456789+-.eE"), 1);
    if (json[0] == '"') {
      while (length < json.size() && json[length] != '"') length += json[length] == '\\' ? 2U : 1U;
      ++length;
    }
    const std::string_view token = json.substr(0, length);
    json.remove_prefix(token.size());
    visit(token, member);
    if (token.size() > 1 && json.starts_with(':')) member = token.substr(1, token.size() - 2);
  }
}

/// Prepares JSON for a function that extracts values from it. Replaces each decimal field, and each number that SQLite
/// would round, by a string that holds a stored number.
void to_document(const Call& call) {
  if (sqlite3_value_type(call[0]) != SQLITE_TEXT) return call.return_first_argument();
  const auto& decimals = *static_cast<const DecimalFields*>(sqlite3_user_data(call.context));
  std::string out;
  for_each_json_token(text_of(call[0]), [&](std::string_view token, std::string_view member) {
    std::optional<Number> number;
    if (!token.starts_with('"')) {
      if (token.size() > digits_of_double && !parse_decimal<std::int64_t>(token)) number = Number::parse(token);
    } else if (token.contains('.') && decimals.contains({std::string(member), token.size() - token.find('.') - 2})) {
      number = Number::parse(token.substr(1, token.size() - 2), Number::Kind::decimal);
    }
    out += number ? fmt::format("{}{}\"", prefix_in_json, number->stored().substr(prefix.size())) : std::string(token);
  });
  call.set_result(out);
}

/// Like to_native(), for a function that builds JSON. A number that SQLite cannot hold stays a stored number.
void to_json_value(const Call& call) {
  const auto number = stored_in(call[0]);
  if (number && (number->integer() || (number->kind == Number::Kind::real && number->fits_double())))
    return to_native(call);
  call.return_first_argument();
}

/// Converts the result of `->` to a number if it is the JSON of one.
void from_json(const Call& call) {
  if (call.has_null()) return;
  const std::string plain = plain_text(text_of(call[0]));
  const bool is_decimal = text_of(call[0]).starts_with(prefix_in_json) && plain.starts_with('"');
  const auto number =
      is_decimal ? Number::parse(plain.substr(1, plain.size() - 2), Number::Kind::decimal) : Number::parse(plain);
  if (!number) return call.return_first_argument();
  call.set_result(number->stored());
}

/// A duration with days has no sort key, so its comparison with another duration sets `problem`.
int compare_text(std::string_view left, std::string_view right, std::string& problem) {
  const std::optional<std::string> left_key = time_sort_key(left);
  const std::optional<std::string> right_key = time_sort_key(right);
  if (!left_key && !right_key) return left.compare(right);

  if (const std::string_view other = left_key ? right : left;
      !(left_key && right_key) && detail::parse_duration_ns(other))
    problem = fmt::format("the duration '{}' has days; write it in hours, as in 'PT48H'", other);
  return (left_key ? std::string_view(*left_key) : left).compare(right_key ? std::string_view(*right_key) : right);
}

/// Returns a negative number, 0 or a positive number. SQLite itself would order any text after all numbers.
void compare(const Call& call) {
  if (call.has_null()) return;
  const auto left = stored_in(call[0]);
  const auto right = stored_in(call[1]);
  if (!left && !right) {
    std::string problem;
    const int by_type = sqlite3_value_type(call[0]) - sqlite3_value_type(call[1]);
    const int order =
        by_type != 0 ? by_type : compare_text(plain_text(text_of(call[0])), plain_text(text_of(call[1])), problem);
    if (!problem.empty()) throw QueryError(problem);
    return sqlite3_result_int(call.context, order);
  }
  const std::string converted = left && right ? "" : number_in(call[left ? 1 : 0]).stored();
  const auto other = Stored::parse(converted);
  sqlite3_result_int(call.context, (left ? *left : *other).compare(right ? *right : *other));
}

void to_number(const Call& call) {
  if (call.has_null() || stored_in(call[0])) return call.return_first_argument();
  call.set_result(number_in(call[0]).stored());
}

/// Converts a string literal to a number if the value that it is compared with is one.
void to_type_of(const Call& call) {
  if (stored_in(call[1])) return to_number(call);
  call.return_first_argument();
}

/// Rounds down if `direction` is -1, up if it is 1, and otherwise towards zero.
template <int direction>
BigInt whole_part(const Number& number) {
  const BigInt one = power_of_ten(number.scale);
  const BigInt rest = number.units % one;
  return number.units / one + (rest.sign() == direction ? direction : 0);
}

void to_integer(const Call& call) {
  if (!call.has_null()) call.set_result(Number{whole_part<0>(number_in(call[0]))}.stored());
}

template <int direction>
void round_to_whole(const Call& call) {
  if (call.has_null()) return;
  const Number number = number_in(call[0]);
  call.set_result(Number{whole_part<direction>(number), 0, number.kind}.stored());
}

void arithmetic(const Call& call) {
  if (call.has_null()) return;
  if (const auto result = compute(text_of(call[1]), number_in(call[0]), number_in(call[2])))
    call.set_result(result->stored());
}

void absolute_value(const Call& call) {
  if (call.has_null()) return;
  const Number number = number_in(call[0]);
  call.set_result(Number{abs(number.units), number.scale, number.kind}.stored());
}

void round_number(const Call& call) {
  if (call.has_null()) return;
  const Number number = number_in(call[0]);
  const Number places = call.arguments.size() == 2 ? number_in(call[1]) : Number{};
  if (places.units < 0 || places.scale != 0) throw QueryError("round() needs a number of places that is not negative");
  const auto scale = std::min(places.units, BigInt(number.scale)).convert_to<std::size_t>();
  const BigInt units = rounded_quotient(number.units, power_of_ten(number.scale - scale));
  call.set_result(Number{units, scale, std::max(number.kind, Number::Kind::real)}.stored());
}

/// The state of sum(), total() or avg() for one group or window.
struct Sum {
  Number total;
  std::int64_t count = 0;

  static Sum*& of(sqlite3_context* context) {
    auto* const slot = static_cast<Sum**>(sqlite3_aggregate_context(context, sizeof(void*)));
    if (slot == nullptr) throw std::bad_alloc();
    if (*slot == nullptr) *slot = new Sum;
    return *slot;
  }
  template <int sign>
  static void add(const Call& call) {
    if (call.has_null()) return;
    Sum& sum = *of(call.context);
    sum.total = *compute(sign > 0 ? "+" : "-", sum.total, number_in(call[0]));
    sum.count += sign;
  }
  static void sum_result(const Call& call) {
    const Sum& sum = *of(call.context);
    if (sum.count != 0) call.set_result(sum.total.stored());
  }
  static void total_result(const Call& call) {
    const Number& total = of(call.context)->total;
    call.set_result(Number{total.units, total.scale, std::max(total.kind, Number::Kind::real)}.stored());
  }
  static void average_result(const Call& call) {
    const Sum& sum = *of(call.context);
    if (sum.count != 0) call.set_result(divide(sum.total, Number{sum.count}).stored());
  }

  template <void (*result)(const Call&)>
  static void install(sqlite3* database, const char* name) {
    const auto current = [](sqlite3_context* context) { call<result>(context, 0, nullptr); };
    const auto finish = [](sqlite3_context* context) {
      call<result>(context, 0, nullptr);
      delete of(context);
    };
    sqlite3_create_window_function(database, name, 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, nullptr, call<add<1>>, finish,
                                   current, call<add<-1>>, nullptr);
  }
};

/// Orders numbers by value, and before all text.
int collate(void* problem, int left_bytes, const void* left_data, int right_bytes, const void* right_data) {
  const std::string_view left(static_cast<const char*>(left_data), static_cast<std::size_t>(left_bytes));
  const std::string_view right(static_cast<const char*>(right_data), static_cast<std::size_t>(right_bytes));
  const auto left_number = Stored::parse(left);
  const auto right_number = Stored::parse(right);
  if (left_number && right_number) return left_number->compare(*right_number);
  if (!left_number && !right_number) {
    const bool has_numbers = left.contains(prefix_in_json) || right.contains(prefix_in_json);
    if (has_numbers) return plain_text(left).compare(plain_text(right));
    return compare_text(left, right, *static_cast<std::string*>(problem));
  }
  // The user has probably mistaken the type of one side.
  std::string text = plain_text(left_number ? right : left);
  std::erase(text, '"');
  if (spells_number(text))
    *static_cast<std::string*>(problem) =
        fmt::format("it compares the number {} with the text '{}'; convert one of them with CAST",
                    (left_number ? left_number : right_number)->text(), text);
  return left_number ? -1 : 1;
}

// The query.

bool is_one_of(std::string_view word, std::string_view words) {
  return !word.empty() && fmt::format(" {} ", words).contains(fmt::format(" {} ", word));
}

/// A token of SQLite (https://sqlite.org/lang_expr.html).
struct Token {
  enum class Kind { end, name, number, string, blob, symbol };
  Kind kind = Kind::end;
  std::string_view text = {};
  std::string key = {};  ///< In lower case. Empty for a literal or a quoted name.
};

/// Returns the length of the quoted string or name at the start of `text`.
std::size_t quoted_length(std::string_view text) {
  const char quote = text[0] == '[' ? ']' : text[0];
  std::size_t end = text.find(quote, 1);
  while (quote != ']' && end < text.size() - 1 && text[end + 1] == quote) end = text.find(quote, end + 2);
  return std::min(end, text.size() - 1) + 1;
}

Token first_token(std::string_view text) {
  using enum Token::Kind;
  const auto at = [&](std::size_t index) { return static_cast<unsigned char>(index < text.size() ? text[index] : 0); };
  const auto is_in_word = [](unsigned char c) { return std::isalnum(c) != 0 || c == '_' || c == '$' || c >= 0x80; };
  if (text[0] == '\'') return {string, text.substr(0, quoted_length(text))};
  if (std::string_view("\"`[").contains(text[0])) return {name, text.substr(0, quoted_length(text))};
  if (std::tolower(at(0)) == 'x' && at(1) == '\'') return {blob, text.substr(0, 1 + quoted_length(text.substr(1)))};
  std::size_t length = 1;
  if (std::isdigit(at(0)) != 0 || (at(0) == '.' && std::isdigit(at(1)) != 0)) {
    const auto is_sign_of_exponent = [&] {
      return (at(length) == '+' || at(length) == '-') && std::tolower(at(length - 1)) == 'e' &&
             std::tolower(at(1)) != 'x';
    };
    while (is_in_word(at(length)) || at(length) == '.' || is_sign_of_exponent()) ++length;
    return {number, text.substr(0, length)};
  }
  const bool is_word = is_in_word(at(0));
  while (is_word && is_in_word(at(length))) ++length;
  for (const std::string_view each : {"->>", "->", "||", "<<", ">>", "<=", ">=", "<>", "!=", "=="})
    if (text.starts_with(each)) length = std::max(length, each.size());
  Token token{is_word ? name : symbol, text.substr(0, length)};
  for (const char c : token.text) token.key += static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  return token;
}

std::vector<Token> tokenize(std::string_view text) {
  std::vector<Token> tokens;
  const auto skip_through = [&](std::string_view end) {
    const std::size_t at = text.find(end, 2);
    text.remove_prefix(at == text.npos ? text.size() : at + end.size());
  };
  while (!text.empty()) {
    if (std::isspace(static_cast<unsigned char>(text[0])) != 0) {
      text.remove_prefix(1);
    } else if (text.starts_with("--")) {
      skip_through("\n");
    } else if (text.starts_with("/*")) {
      skip_through("*/");
    } else {
      tokens.push_back(first_token(text));
      text.remove_prefix(tokens.back().text.size());
    }
  }
  return tokens;
}

/// Returns a name in lower case.
std::string folded_name(std::string_view name) {
  std::string folded;
  for (const char c : name) folded += static_cast<char>(std::tolower(static_cast<unsigned char>(c)));
  return folded;
}

/// What must hold for a condition to be true. Columns are named as in the query, by folded_name().
struct Implications {
  static constexpr std::size_t max_sets = 32;

  std::vector<std::pair<std::string, ValueSet>> sets = {};
  std::vector<std::pair<std::string, std::string>> equal_columns = {};

  static Implications of_both(Implications left, const Implications& right) {
    for (const auto& set : right.sets)
      if (left.sets.size() < max_sets) left.sets.push_back(set);
    for (const auto& columns : right.equal_columns)
      if (left.equal_columns.size() < max_sets) left.equal_columns.push_back(columns);
    return left;
  }

  static Implications of_either(const Implications& left, const Implications& right) {
    Implications either;
    for (const auto& [column, one] : left.sets) {
      for (const auto& [other_column, other] : right.sets) {
        if (column != other_column || one.is_text != other.is_text || either.sets.size() == max_sets) continue;
        ValueSet& united = either.sets.emplace_back(column, one).second;
        united.values.insert(other.values.begin(), other.values.end());
        united.ranges.append_range(other.ranges);
      }
    }
    return either;
  }
};

/// Returns the names of the tables in a FROM clause, followed by a dot, if all are joined by USING (actor, ...).
std::vector<std::string> tables_joined_by_actor(std::span<const Token> from) {
  std::vector<std::string> names;
  std::size_t joins = 0;
  for (std::size_t i = 1; i < from.size(); ++i) {
    const std::string& key = from[i].key;
    if (is_one_of(key, ", ( ) on natural right full outer") && from[i - 1].key != "left") return {};
    if (key == "join") ++joins;
    if (key == "using" || (names.empty() && is_one_of(key, "join inner left cross")))
      names.push_back(folded_name(from[i - 1].text) + '.');
    if (key != "using") continue;
    if (i + 2 >= from.size() || from[i + 2].key != "actor") return {};
    while (i < from.size() && from[i].key != ")") ++i;
  }
  if (names.size() != joins + 1) return {};
  return names;
}

/// Returns true for a SELECT from one table, in which only an aggregate function could combine rows.
bool selects_row_by_row(std::span<const Token> query) {
  if (query.front().key != "select") return false;
  bool is_from = false;
  for (std::size_t i = 1; i != query.size(); ++i) {
    const std::string& key = query[i].key;
    if (is_one_of(key, "select values distinct group having over join")) return false;
    if ((is_from && is_one_of(key, ", (")) || (query[i - 1].key == "in" && key != "(")) return false;
    if (key == "(" && folded_name(query[i - 1].text).contains("random")) return false;
    if (is_one_of(key, "from where order limit")) is_from = key == "from";
  }
  return true;
}

/// Returns true if the name `actor` in ORDER BY is not an alias, and the rows are exported in the order of that column.
bool has_ordered_actor_column(std::span<const Token> query) {
  bool is_result = true;
  for (std::size_t i = 1; i != query.size(); ++i) {
    const std::string name = folded_name(query[i].text);
    if (name == "from") is_result = false;
    if (name.contains("lockstep_timers")) return false;
    if (is_result && name.contains("actor") && !is_one_of(query[i - 1].key, "select , . (")) return false;
  }
  return true;
}

std::optional<RowLimit> find_row_limit(std::span<const Token> query) {
  while (!query.empty() && query.back().key == ";") query = query.first(query.size() - 1);
  const std::span limit(std::ranges::find(query, "limit", &Token::key), query.end());
  const bool has_offset = limit.size() == 4 && is_one_of(limit[2].key, "offset ,");
  if ((limit.size() != 2 && !has_offset) || !selects_row_by_row(query)) return std::nullopt;
  const auto first = parse_decimal<std::uint32_t>(limit[1].text);
  const auto second = parse_decimal<std::uint32_t>(has_offset ? limit[3].text : "0");
  if (!first || !second) return std::nullopt;
  RowLimit found{*first, *second};
  if (has_offset && limit[2].key == ",") std::swap(found.rows, found.offset);
  const std::span order(std::ranges::find(query, "order", &Token::key), query.end());
  if (order.empty()) return found;
  const std::span term = order.subspan(order[3].key == "." ? 4 : 2);
  if (term[0].key != "actor" || !is_one_of(term[1].key, "asc desc , limit") || !has_ordered_actor_column(query))
    return std::nullopt;
  found.is_descending = term[1].key == "desc";
  return found;
}

/// Rewrites the expressions of a statement, and copies the rest.
class Rewriter {
 public:
  /// With `sets`, writes QueryOutline::text and adds its sets.
  explicit Rewriter(std::string_view query, std::vector<ValueSet>* sets = nullptr)
      : tokens_(tokenize(query)), sets_(sets) {
    for (const Token& token : tokens_)
      has_native_tables_ |= token.key.starts_with("pragma_") || is_one_of(token.key, "json_each json_tree dbstat");
  }

  std::string statement() { return clauses(false); }

 private:
  struct Expression {
    enum class Kind {
      plain_column,  ///< Has the collation already.
      row,
      computed,    ///< Is not a number of SQLite.
      native,      ///< May be a number of SQLite.
      number,      ///< A literal.
      digit_text,  ///< A string literal that spells a number.
      other_text,  ///< Any other string literal.
    };
    Kind kind;
    std::string text;
    Implications implied = {};

    /// Returns the value of a literal as a ValueSet holds it, or nullopt.
    [[nodiscard]] std::optional<std::string> key() const {
      if (!is_literal() && kind != Kind::digit_text) return std::nullopt;
      std::string value = text.substr(1, text.size() - 2);
      if (kind == Kind::number) return std::string(Stored::parse(value)->digits);
      if (value.starts_with(prefix) || value.contains(prefix_in_json)) return std::nullopt;
      for (std::size_t at = value.find("''"); at != value.npos; at = value.find("''", at + 1)) value.erase(at, 1);
      return value;
    }
    [[nodiscard]] bool is_literal() const { return kind == Kind::number || kind == Kind::other_text; }
    /// Returns SQL whose numbers are stored numbers.
    [[nodiscard]] std::string stored() const {
      return kind == Kind::native ? "lockstep_from_native(" + text + ")" : text;
    }
    [[nodiscard]] std::string comparable() const {
      return kind == Kind::plain_column || kind == Kind::row ? text : stored() + " COLLATE decimal";
    }
    [[nodiscard]] std::string to_native() const { return "lockstep_to_native(" + text + ")"; }
  };
  using enum Expression::Kind;

  enum Precedence { none, of_or, of_and, of_not, of_equal, of_less, of_bits, of_sum, of_product, of_concat, of_unary };

  [[nodiscard]] const Token& peek(std::size_t ahead = 0) const {
    static const Token end;
    return next_ + ahead < tokens_.size() ? tokens_[next_ + ahead] : end;
  }
  [[nodiscard]] bool is_at(std::string_view keys) const { return is_one_of(peek().key, keys); }
  const Token& take() {
    if (peek().kind == Token::Kind::end) throw QueryError("its syntax is not supported");
    return tokens_[next_++];
  }
  bool take_if(std::string_view keys) {
    if (!is_at(keys)) return false;
    ++next_;
    return true;
  }
  void expect(std::string_view key) {
    if (!take_if(key)) throw QueryError(fmt::format("its syntax is not supported at '{}'", peek().text));
  }

  struct FromClause {
    std::size_t first_token = 0;  ///< Zero if the SELECT has no FROM.
    /// The conditions after ON, each with its end in the output. The last comes first.
    std::vector<std::pair<std::size_t, Implications>> joins = {};
    std::vector<std::size_t> outer_words = {};  ///< The places of LEFT and OUTER in the output.
  };

  /// Appends the condition that follows `keyword` to `out`.
  void add_condition(const std::string& keyword, FromClause& from, std::string& out) {
    const std::size_t keyword_at = next_ - 1;
    const Expression condition = expression();
    out += condition.text + " ";
    if (sets_ == nullptr) return;
    const Implications& implied = condition.implied;
    const std::size_t first_set = sets_->size();
    for (const auto& [name, set] : implied.sets) sets_->push_back(set);
    // Returns conditions that give the column `target` the sets of the column `source`.
    const auto inherited = [&](const std::string& target, const std::string& source) {
      std::string text;
      for (std::size_t i = 0; i != implied.sets.size(); ++i)
        if (implied.sets[i].first == source) text += fmt::format("AND {} >= {} ", target, first_set + i);
      return text;
    };
    const auto through_equalities = [&](const Implications& of) {
      return join(of.equal_columns, "", [&](const auto& pair) {
        return inherited(pair.first, pair.second) + inherited(pair.second, pair.first);
      });
    };
    for (std::size_t i = 0; i != implied.sets.size(); ++i)
      out += fmt::format("AND {} >= {} ", implied.sets[i].first, first_set + i);
    out += through_equalities(implied);
    if (keyword == "on") from.joins.emplace(from.joins.begin(), out.size(), implied);
    if (keyword != "where" || from.first_token == 0) return;
    // These go into each ON, because an outer join keeps the rows that its ON does not match.
    for (const auto& [end, on] : from.joins) out.insert(end, through_equalities(on));
    const auto tables = tables_joined_by_actor(std::span(tokens_).first(keyword_at).subspan(from.first_token));
    if (tables.empty()) return;
    // SQLite offers no condition of WHERE to the right table of an outer join. These joins need no more rows than inner
    // ones.
    for (const std::size_t at : std::views::reverse(from.outer_words)) out.erase(at, out.find(' ', at) - at);
    for (const std::string& table : tables) {
      out += inherited(table + "actor", "actor");
      for (const std::string& other : tables) out += inherited(table + "actor", other + "actor");
    }
  }

  /// Returns what a comparison by `=`, `==`, `<`, `<=`, `>` or `>=` implies.
  static Implications implied_by(const Expression& left, std::string_view op, const Expression& right) {
    const bool is_equality = op.starts_with('=');
    if (is_equality && left.kind == plain_column && right.kind == plain_column)
      return {.equal_columns = {std::pair(folded_name(left.text), folded_name(right.text))}};
    const bool is_mirrored = right.kind == plain_column;
    const Expression& subject = is_mirrored ? right : left;
    const Expression& value = is_mirrored ? left : right;
    const std::optional<std::string> key = value.key();
    if (subject.kind != plain_column || !key) return {};
    ValueSet set{.is_text = value.kind != number};
    if (is_equality) {
      set.values.insert(*key);
    } else {
      ValueSet::Range& range = set.ranges.emplace_back();
      (op.starts_with('<') == is_mirrored ? range.low : range.high) = ValueSet::Bound{*key, op.ends_with('=')};
    }
    return {.sets = {std::pair(folded_name(subject.text), set)}};
  }

  /// Rewrites up to the closing parenthesis or the end. `is_from` tells whether the text starts in a FROM clause.
  std::string clauses(bool is_from) {
    std::string out;
    bool is_range = false;
    FromClause from;
    while (peek().kind != Token::Kind::end && !is_at(")")) {
      if (is_at("(")) {
        out += parenthesized(is_from);
        continue;
      }
      const Token& token = take();
      if (is_from && is_one_of(token.key, "left outer")) from.outer_words.push_back(out.size());
      out.append(token.text).append(" ");
      const std::string& key = token.key;
      if (is_one_of(key, "as .") && !is_at("(")) {
        out.append(take().text).append(" ");
      } else if (key == "select") {
        if (is_at("distinct all")) out.append(take().text).append(" ");
        out += list([&] { return result_column(); });
      } else if (is_one_of(key, "where having on")) {
        add_condition(key, from, out);
      } else if (key == "by") {
        out += list([&] { return ordering_term(); });
      } else if (is_one_of(key, "limit offset")) {
        out += list([&] { return expression().to_native(); });
      } else if (key == "values") {
        out += list([&] { return "(" + values() + ")"; });
      } else if (has_native_tables_ && is_one_of(key, "using natural")) {
        throw QueryError("USING and NATURAL are not supported together with a table-valued function; use ON");
      } else if (key == "using") {
        out += parenthesized(false);
      } else if (is_from && token.kind == Token::Kind::name && is_at("(") && !is_one_of(key, "from join")) {
        out += arguments(key) + " ";
      } else if (is_range && is_one_of(key, "preceding following") && tokens_[next_ - 2].key != "unbounded") {
        throw QueryError("a RANGE with an offset is not supported; use ROWS or GROUPS");
      }
      is_range |= key == "range";
      if (!is_one_of(key, "from select window")) continue;
      is_from = key == "from";
      from = {is_from ? next_ : 0};
    }
    return out;
  }

  std::string parenthesized(bool is_from = false) {
    expect("(");
    const std::string inner = clauses(is_from && !is_at("with"));
    expect(")");
    return "(" + inner + ") ";
  }

  std::string list(const auto& item) {
    std::string out = item();
    while (take_if(",")) out += ", " + item();
    return out + " ";
  }

  std::string values() {
    expect("(");
    const std::string out = list([&] { return expression().comparable(); });
    expect(")");
    return out;
  }

  std::string result_column() {
    if (take_if("*")) return "*";
    const Token& first = peek();
    const Expression value = expression();
    const std::string out = value.comparable();
    if (take_if("as")) return out + " AS " + std::string(take().text);
    const bool is_at_word = peek().kind == Token::Kind::name || peek().kind == Token::Kind::string;
    if (is_at_word && !is_at("from where group having window order limit union except intersect"))
      return out + " AS " + std::string(take().text);
    if (value.kind == plain_column) return out;
    // An outer query can use the name that SQLite derives from the original text.
    const Token& last = tokens_[next_ - 1];
    const auto is_in_name = [](const Token& each) { return each.kind == Token::Kind::name || each.key == "."; };
    const bool is_column = &last - &first == 2 && (&first)[1].key == "." && is_in_name(last);
    const char* const start = is_column ? last.text.data() : first.text.data();
    std::string name;
    for (const char c : std::string_view(start, last.text.data() + last.text.size())) name.append(c == '"' ? 2 : 1, c);
    if ((is_column || &first == &last) && last.kind == Token::Kind::name && last.key.empty())
      return out + " AS " + std::string(last.text);
    return out + " AS \"" + name + '"';
  }

  std::string ordering_term() {
    const Expression term = expression();
    const auto ordinal =
        term.kind == number ? Stored::parse(std::string_view(term.text).substr(1, term.text.size() - 2)) : std::nullopt;
    std::string out = ordinal ? ordinal->text() : term.comparable();
    while (is_at("asc desc nulls first last")) out.append(" ").append(take().text);
    return out;
  }

  [[nodiscard]] Precedence precedence() const {
    if (is_at("or")) return of_or;
    if (is_at("and")) return of_and;
    if (is_at("= == != <> is in between not like glob regexp match isnull notnull")) return of_equal;
    if (is_at("< <= > >=")) return of_less;
    if (is_at("& | << >>")) return of_bits;
    if (is_at("+ -")) return of_sum;
    if (is_at("* / %")) return of_product;
    if (is_at("|| -> ->>")) return of_concat;
    return is_at("collate") ? of_unary : none;
  }

  /// Parses the operators that bind more tightly than `outer`.
  Expression expression(Precedence outer = none) {
    Expression left = operand();
    while (precedence() > outer) left = infix(left);
    return left;
  }

  Expression infix(const Expression& left) {
    const Precedence level = precedence();
    const std::string op = take().key;
    if (level == of_unary) {
      if (!take_if("decimal")) throw QueryError("COLLATE is not supported; use lower() or trim()");
      return left;
    }
    if (level == of_equal) return equality(left, op);
    const Expression right = expression(level);
    if (level == of_less) return {native, "(" + in_order(left, op, right) + ")", implied_by(left, op, right)};
    if (level < of_less) return logical(left, op, right);
    if (level != of_concat) return computation(left, op, right);
    if (op == "||") return {computed, fmt::format("({} || {})", left.to_native(), right.to_native())};
    return {native, fmt::format("{}(lockstep_to_document({}) {} {})", op == "->" ? "lockstep_from_json" : "", left.text,
                                op, right.to_native())};
  }

  [[nodiscard]] Expression logical(const Expression& left, std::string_view op, const Expression& right) const {
    const std::string text = fmt::format("({} {} {})", left.text, op, right.text);
    if (op == "and") return {native, text, Implications::of_both(left.implied, right.implied)};
    // An outline hides an OR behind a plus. SQLite would otherwise plan each side without the surrounding conditions.
    return {native, sets_ != nullptr ? "+" + text : text, Implications::of_either(left.implied, right.implied)};
  }

  static Expression computation(const Expression& left, std::string_view op, const Expression& right) {
    return {computed, fmt::format("lockstep_arithmetic({}, '{}', {})", left.stored(), op, right.stored())};
  }

  /// Returns one side of a comparison. A quoted number takes the type of the other side.
  static std::string side(const Expression& own, const Expression& other) {
    if (own.kind != digit_text) return own.comparable();
    return fmt::format("lockstep_to_type_of({}, {}) COLLATE decimal", own.text, other.stored());
  }

  static std::string in_order(const Expression& left, std::string_view op, const Expression& right) {
    if (left.kind == row || right.kind == row) return fmt::format("{} {} {}", left.text, op, right.text);
    return fmt::format("lockstep_compare({}, {}) {} 0", left.stored(), right.stored(), op);
  }

  Expression equality(const Expression& left, std::string op) {
    if (op == "not") {
      const Expression positive = equality(left, take().key);
      return {native, "(NOT " + positive.text + ")"};
    }
    if (is_one_of(op, "null isnull notnull"))
      return {native, fmt::format("({} {})", left.text, op == "null" ? "isnull" : op)};
    if (op == "in") return membership(left);
    if (op == "is") {
      const bool is_not = take_if("not");
      const bool is_distinct = take_if("distinct");
      if (is_distinct) expect("from");
      if (is_not != is_distinct) op = "is not";
      if (is_at("true false")) return {native, fmt::format("({} {} {})", left.text, op, take().key)};
    }
    const Expression right = expression(of_equal);
    if (op == "between") {
      expect("and");
      const Expression last = expression(of_equal);
      return {native, fmt::format("({} AND {})", in_order(left, ">=", right), in_order(left, "<=", last)),
              Implications::of_both(implied_by(left, ">=", right), implied_by(left, "<=", last))};
    }
    const Implications implied = is_one_of(op, "= ==") ? implied_by(left, op, right) : Implications();
    // SQLite reports a literal to find_row_lookups() only if it has no COLLATE.
    if (left.kind == plain_column && right.is_literal() && is_one_of(op, "= =="))
      return {native, fmt::format("({} COLLATE decimal = {})", left.text, right.text), implied};
    if (right.kind == plain_column && left.is_literal() && is_one_of(op, "= =="))
      return {native, fmt::format("({} = {} COLLATE decimal)", left.text, right.text), implied};
    if (!is_one_of(op, "like glob regexp match"))
      return {native, fmt::format("({} {} {})", side(left, right), op, side(right, left)), implied};
    const std::string escape = take_if("escape") ? " ESCAPE " + expression(of_equal).to_native() : "";
    return {native, fmt::format("({} {} {}{})", left.to_native(), op, right.to_native(), escape)};
  }

  /// Rewrites IN and its right side.
  Expression membership(const Expression& left) {
    const auto in = [&](std::string_view right) {
      return Expression{native, fmt::format("({} IN {})", left.comparable(), right)};
    };
    if (!is_at("(")) return in(take().text);
    if (is_one_of(peek(1).key, "select with values )")) return in(parenthesized());
    expect("(");
    ValueSet set{.is_text = peek().kind == Token::Kind::string};
    bool has_only_keys = true;
    const std::string items = list([&] {
      const Expression item = expression();
      const std::optional<std::string> key = item.key();
      if (key) set.values.insert(*key);
      if (!key || set.is_text == (item.kind == number)) has_only_keys = false;
      return side(item, left);
    });
    expect(")");
    Expression result = in("(" + items + ")");
    if (left.kind == plain_column && has_only_keys)
      result.implied.sets.emplace_back(folded_name(left.text), std::move(set));
    return result;
  }

  Expression operand() {
    if (is_at("(")) return group();
    const Token& token = take();
    const std::string text(token.text);
    if (token.kind == Token::Kind::number) return literal(text);
    if (token.kind == Token::Kind::blob || token.key == "null") return {computed, text};
    if (token.kind == Token::Kind::string)
      return {Number::parse(text.substr(1, text.size() - 2)) ? digit_text : other_text, text};
    if (token.key == "+") return expression(of_concat);
    if (token.key == "-" && peek().kind == Token::Kind::number) return literal("-" + std::string(take().text));
    if (token.key == "-") return computation(literal("0"), "-", expression(of_unary));
    if (token.key == "~") return computation(literal("-1"), "-", expression(of_unary));
    if (token.key == "not") return {native, "(NOT " + expression(of_not).text + ")"};
    if (token.key == "exists") return {native, "(EXISTS " + parenthesized() + ")"};
    if (token.key == "case") return case_expression();
    if (token.key == "cast" && is_at("(")) return cast();
    if (token.kind != Token::Kind::name) throw QueryError(fmt::format("its syntax is not supported at '{}'", text));
    return is_at("(") ? function(token) : column(token);
  }

  static Expression literal(std::string text) {
    std::erase(text, '_');
    const bool is_hexadecimal = text.starts_with("0x") || text.starts_with("0X");
    const auto value = is_hexadecimal ? Number{BigInt(text)} : Number::parse(text);
    if (!value) throw QueryError(fmt::format("the number {:.40} is not supported", text));
    return {number, "'" + value->stored() + "'"};
  }

  Expression group() {
    if (is_one_of(peek(1).key, "select with values")) return {computed, parenthesized()};
    expect("(");
    Expression first = expression();
    if (take_if(",")) {
      const std::string rest = list([&] { return expression().comparable(); });
      first = {row, fmt::format("({}, {})", first.comparable(), rest)};
    }
    expect(")");
    return first;
  }

  Expression column(const Token& first) {
    std::string text(first.text);
    while (take_if(".")) text.append(".").append(take().text);
    const std::string& last = tokens_[next_ - 1].key;
    const bool may_be_native = has_native_tables_ || is_one_of(last, "true false rowid oid _rowid_ rootpage");
    return {may_be_native && last != "*" ? native : plain_column, text};
  }

  Expression case_expression() {
    const auto subject = is_at("when") ? std::nullopt : std::optional(expression());
    std::string out = "CASE " + (subject ? subject->comparable() : "");
    while (take_if("when")) {
      const Expression test = expression();
      expect("then");
      const Expression result = expression();
      out += fmt::format(" WHEN {} THEN {}", subject ? side(test, *subject) : test.text, result.stored());
    }
    if (take_if("else")) out += " ELSE " + expression().stored();
    expect("end");
    return {computed, out + " END"};
  }

  /// https://sqlite.org/datatype3.html#determination_of_column_affinity
  Expression cast() {
    expect("(");
    const Expression value = expression();
    expect("as");
    std::string type;
    while (!is_at("( )")) type += take().key;
    if (is_at("(")) parenthesized();
    expect(")");
    if (type.contains("int")) return {computed, "lockstep_to_integer(" + value.stored() + ")"};
    if (type.contains("char") || type.contains("clob") || type.contains("text") || type.contains("blob"))
      return {computed, fmt::format("CAST({} AS {})", value.to_native(), type)};
    if (type.contains("real") || type.contains("floa") || type.contains("doub"))
      return computation(value, "*", literal("1e0"));
    return {computed, "lockstep_to_number(" + value.stored() + ")"};
  }

  Expression function(const Token& name) {
    std::string out = std::string(name.text) + arguments(name.key);
    if (is_at("filter") && peek(1).key == "(") {
      take();
      out += " FILTER " + parenthesized();
    }
    if (take_if("over")) out += " OVER " + (is_at("(") ? parenthesized() : std::string(take().text));
    return {native, out};
  }

  std::string arguments(std::string_view function) {
    expect("(");
    std::string out = "(";
    if (is_at("distinct all *")) out.append(take().text).append(" ");
    std::vector<Expression> values;
    const auto next_argument = [&] {
      values.push_back(expression());
      return argument(function, values);
    };
    if (!is_at(")")) out += list(next_argument);
    out += clauses(false);
    expect(")");
    return out + ")";
  }

  /// Rewrites the last of `values`, which are the arguments so far.
  static std::string argument(std::string_view function, std::span<const Expression> values) {
    const Expression& value = values.back();
    const std::size_t index = values.size() - 1;
    const bool is_offset = index == 1 && is_one_of(function, "lag lead nth_value");
    const bool is_exact =
        is_one_of(function,
                  "count sum total avg decimal_sum abs round mod min max coalesce ifnull nullif iif "
                  "floor ceil ceiling trunc likely unlikely first_value last_value lag lead nth_value");
    if (is_exact && !is_offset) return value.comparable();
    if (index == 0 && is_one_of(function, "json_extract json_each json_tree"))
      return "lockstep_to_document(" + value.text + ")";
    if (function.starts_with("json") && function != "json_type") return "lockstep_to_json_value(" + value.text + ")";
    if (index != 0 && is_one_of(function, "printf format"))
      return fmt::format("lockstep_to_printed({}, {})", value.stored(), values.front().text);
    return value.to_native();
  }

  const std::vector<Token> tokens_;
  std::vector<ValueSet>* sets_;
  std::size_t next_ = 0;
  bool has_native_tables_ = false;  // The query reads a table whose numbers are SQLite's own.
};

void remainder_of(const Call& call) {
  if (call.has_null()) return;
  if (const auto result = compute("%", number_in(call[0]), number_in(call[1]))) call.set_result(result->stored());
}

}  // namespace

void install(sqlite3* database, DecimalFields& decimals, std::string& problem) {
  sqlite3_create_collation(database, "decimal", SQLITE_UTF8, &problem, collate);
  const auto add = [&](const char* name, int arguments, auto* function) {
    sqlite3_create_function(database, name, arguments, SQLITE_UTF8 | SQLITE_DETERMINISTIC, &decimals, function, nullptr,
                            nullptr);
  };
  add("lockstep_from_native", 1, call<from_native>);
  add("lockstep_to_native", 1, call<to_native>);
  add("lockstep_to_printed", 2, call<to_printed>);
  add("lockstep_to_document", 1, call<to_document>);
  add("lockstep_to_json_value", 1, call<to_json_value>);
  add("lockstep_from_json", 1, call<from_json>);
  add("lockstep_compare", 2, call<compare>);
  add("lockstep_to_number", 1, call<to_number>);
  add("lockstep_to_type_of", 2, call<to_type_of>);
  add("lockstep_to_integer", 1, call<to_integer>);
  add("lockstep_arithmetic", 3, call<arithmetic>);
  add("abs", 1, call<absolute_value>);
  add("round", 1, call<round_number>);
  add("round", 2, call<round_number>);
  add("floor", 1, call<round_to_whole<-1>>);
  add("trunc", 1, call<round_to_whole<0>>);
  add("ceil", 1, call<round_to_whole<1>>);
  add("ceiling", 1, call<round_to_whole<1>>);
  add("mod", 2, call<remainder_of>);
  Sum::install<Sum::sum_result>(database, "sum");
  Sum::install<Sum::sum_result>(database, "decimal_sum");
  Sum::install<Sum::total_result>(database, "total");
  Sum::install<Sum::average_result>(database, "avg");
}

Result<std::string> rewrite(std::string_view query) {
  try {
    return Rewriter(query).statement();
  } catch (const QueryError& error) {
    return fail(ErrorCode::usage, fmt::format("the query cannot be run exactly: {}", error.what()));
  }
}

QueryOutline outline(std::string_view query) {
  QueryOutline found{.limit = find_row_limit(tokenize(query))};
  found.text = Rewriter(query, &found.sets).statement();
  return found;
}

std::string double_quoted(std::string_view text) {
  std::string quoted = "\"";
  for (const char c : text) quoted.append(c == '"' ? 2 : 1, c);
  return quoted + '"';
}

std::string stored_number(std::string_view digits, bool is_real) {
  if (digits.ends_with("inf") || (!digits.contains('e') && !digits.contains('.') && digits != "-0"))
    return fmt::format("{}{}{}000", prefix, digits, is_real ? 'r' : 'i');
  Number number = *Number::parse(digits, Number::Kind::decimal);
  if (is_real) number.kind = Number::Kind::real;
  return number.stored();
}

std::string stored_json(std::string_view json) {
  std::string out;
  for_each_json_token(json, [&](std::string_view token, std::string_view /*member*/) {
    const nlohmann::json string = token.starts_with("\"\\") ? parse_json(token) : nlohmann::json();
    const bool is_forged = string.is_string() && Stored::parse(string.get_ref<const std::string&>());
    out += is_forged ? R"("\ufffd)" + std::string(token.substr(1)) : std::string(token);
  });
  return out;
}

bool is_stored_number(std::string_view text) {
  return Stored::parse(text).has_value();
}

bool spells_number(std::string text) {
  std::erase(text, '"');
  return Number::parse(text).has_value();
}

std::optional<std::string> time_sort_key(std::string_view text) {
  if (text.size() >= 19 && text[4] == '-') {
    std::optional<Int128> time_ns = detail::parse_time_ns(text);
    if (!time_ns) time_ns = detail::parse_time_ns(std::string(text) + 'Z');  // SQLite's datetime() omits the zone.
    return time_ns ? detail::format_time_ns(*time_ns, /*has_fraction=*/true) : std::nullopt;
  }

  // lockstep prints no days, and "P1D" may be a product's code.
  if (!text.starts_with("PT") && !text.starts_with("-PT")) return std::nullopt;

  const std::optional<Int128> duration_ns = detail::parse_duration_ns(text);
  if (!duration_ns) return std::nullopt;
  return fmt::format("PT{:032x}", static_cast<UInt128>(*duration_ns) ^ (UInt128{1} << 127U));
}

TableCell result_cell(sqlite3_value* value) {
  using enum TableCell::Kind;
  const int type = sqlite3_value_type(value);
  if (type == SQLITE_NULL) return {};
  if (type == SQLITE_INTEGER || type == SQLITE_FLOAT) return {number, std::string(text_of(value))};
  const auto stored = stored_in(value);
  if (!stored) return {string, type == SQLITE_TEXT ? plain_text(text_of(value)) : std::string(text_of(value))};
  const bool is_json_number = stored->integer() || (stored->kind == Number::Kind::real && !stored->is_infinite());
  return {is_json_number ? number : string, stored->text()};
}

}  // namespace lockstep::exact_sql
