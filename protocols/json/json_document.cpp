// SPDX-License-Identifier: Apache-2.0
#include "protocols/json/json_document.hpp"

#include <fmt/format.h>

#include <bit>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/error.hpp"
#include "lockstep/detail/message.hpp"

namespace lockstep::fbs {
namespace {

std::string member_path(const std::string& parent, std::string_view name) {
  constexpr std::size_t max_name_bytes = 128;
  return fmt::format("{}{}{}", parent, parent.empty() ? "" : ".", name.substr(0, max_name_bytes));
}

/// Works around two problems in nlohmann::json's parser. It treats a NUL byte as the end of the text, so NUL becomes
/// another invalid character. It is slow to report an error that follows many line breaks, so line breaks and tabs
/// outside strings become spaces.
void replace_control_characters(std::string& text) {
  bool in_string = false;
  bool is_escaped = false;
  for (char& c : text) {
    if (c == '\0') c = '\1';
    if (!in_string && (c == '\n' || c == '\r' || c == '\t')) c = ' ';
    if (c == '"' && !is_escaped) in_string = !in_string;
    is_escaped = c == '\\' && !is_escaped;
  }
}

}  // namespace

std::string JsonError::text(std::string_view root) const {
  return fmt::format("{}{}{} {}", root, field.empty() || field.starts_with('[') ? "" : ".", field, problem);
}

const JsonValue* JsonValue::find(std::string_view member) const {
  for (const JsonValue& child : *this)
    if (child.name == member) return &child;
  return nullptr;
}

std::string JsonValue::path() const {
  if (parent == 0) return "";
  const JsonValue& owner = *(this - parent);
  if (owner.kind == Kind::object) return member_path(owner.path(), name);
  std::size_t index = 0;
  for (Iterator sibling = owner.begin(); sibling.at != this; ++sibling) ++index;
  return fmt::format("{}[{}]", owner.path(), index);
}

std::unexpected<JsonError> JsonValue::error(std::string problem) const {
  return std::unexpected(JsonError{path(), std::move(problem)});
}

std::unexpected<JsonError> JsonValue::error(std::string_view member, std::string problem) const {
  return std::unexpected(JsonError{member_path(path(), member), std::move(problem)});
}

/// Implements the SAX interface of nlohmann::json. A callback returns false to stop the parser.
class JsonDocument::Builder {
  using Is = JsonValue::Kind;

 public:
  Builder(JsonDocument& document, std::size_t string_bytes) : document_(document), values_(document.values_) {
    values_.clear();
    document_.strings_.clear();
    document_.strings_.reserve(string_bytes);
  }

  JsonResult<void> add_json(std::string_view text) {
    replace_control_characters(document_.input_.assign(text));
    if (nlohmann::json::sax_parse(document_.input_, this)) return {};
    return std::unexpected(std::move(error_));
  }

  bool null() { return add(Is::null); }
  bool boolean(bool value) { return add(Is::boolean, value ? 1 : 0); }
  bool number_unsigned(std::uint64_t value) { return add(Is::natural, value); }
  bool number_integer(std::int64_t value) {
    return add(value < 0 ? Is::negative : Is::natural, static_cast<std::uint64_t>(value));
  }
  bool number_float(double value, std::string_view) { return add(Is::real, std::bit_cast<std::uint64_t>(value)); }
  bool string(std::string_view text) { return add(Is::string, 0, keep(text)); }
  static bool binary(const nlohmann::json::binary_t&) { return false; }
  bool key(std::string_view name) {
    name_ = keep(name);
    return true;
  }
  bool start_object(std::size_t) { return open(Is::object); }
  bool start_array(std::size_t) { return open(Is::array); }
  bool end_object() { return end_array(); }
  bool end_array() {
    values_[open_].extent = static_cast<std::uint32_t>(values_.size() - open_);
    open_ -= values_[open_].parent;
    --depth_;
    return true;
  }
  bool parse_error(std::size_t position, std::string_view, const std::exception& exception) {
    constexpr std::size_t max_reason_bytes = 160;
    std::string_view reason = exception.what();
    reason = reason.substr(0, reason.find("; last read"));
    for (const std::string_view end_of_prefix : {"] ", " - "})
      if (const std::size_t at = reason.find(end_of_prefix); at != reason.npos)
        reason.remove_prefix(at + end_of_prefix.size());
    return reject(fmt::format("is not valid JSON at byte {}: {}", position, reason.substr(0, max_reason_bytes)));
  }

 private:
  std::string_view keep(std::string_view text) {
    const std::size_t start = document_.strings_.size();
    return std::string_view(document_.strings_.append(text)).substr(start);
  }

  bool add(Is kind, std::uint64_t bits = 0, std::string_view text = {}) {
    if (values_.size() == document_.max_values_)
      return reject(fmt::format("exceeds the limit of {} JSON values in a message", values_.size()));
    if (depth_ != 0) ++values_[open_].size;
    const auto parent = static_cast<std::uint32_t>(values_.size() - open_);
    values_.push_back({.kind = kind, .parent = parent, .bits = bits, .name = std::exchange(name_, {}), .text = text});
    return true;
  }

  bool open(Is kind) {
    // A message has at most max_message_depth nested tables. In JSON, a table takes up to two levels (an array and an
    // object). Allow three per table, to leave room for nested structs.
    if (depth_ == 3 * max_message_depth) return reject("is nested too deeply");
    if (!add(kind)) return false;
    open_ = values_.size() - 1;
    ++depth_;
    return true;
  }

  /// Records an error about the value that is being parsed.
  bool reject(std::string problem) {
    error_ = {depth_ == 0 ? "" : values_[open_].path(), std::move(problem)};
    if (!name_.empty()) error_.field = member_path(error_.field, name_);
    if (depth_ != 0 && values_[open_].kind == Is::array) error_.field += fmt::format("[{}]", values_[open_].size);
    return false;
  }

  JsonDocument& document_;
  std::vector<JsonValue>& values_;
  std::size_t open_ = 0;  ///< Index of the innermost unfinished array or object.
  unsigned depth_ = 0;
  std::string_view name_;  ///< The object key under which the next parsed value is stored.
  JsonError error_;
};

JsonResult<void> JsonDocument::parse(std::string_view text) {
  return Builder(*this, text.size()).add_json(text);
}

JsonResult<void> JsonDocument::parse(std::span<const Member> members) {
  std::size_t bytes = 0;
  for (const Member& member : members) bytes += member.name.size() + member.text.size();
  Builder builder(*this, bytes);
  builder.start_object(members.size());
  for (const Member& member : members) {
    builder.key(member.name);
    if (member.is_json) {
      LOCKSTEP_TRY(builder.add_json(member.text));
    } else if (!builder.string(member.text)) {
      return root().error("has too many values");
    }
  }
  builder.end_object();
  return {};
}

}  // namespace lockstep::fbs
