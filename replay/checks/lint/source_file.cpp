// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/lint/source_file.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <cctype>

namespace lockstep::lint {
namespace {

using Tokens = std::span<const SourceFile::Token>;

bool is_word_character(char c) {
  return std::isalnum(static_cast<unsigned char>(c)) != 0 || c == '_';
}

/// Returns the length of the token, comment or space at the start of `text`.
std::size_t token_length(std::string_view text) {
  const auto through = [&](std::string_view end) { return std::min(text.find(end, 2), text.size()) + end.size(); };
  if (text.starts_with("//")) return through("\n");
  if (text.starts_with("/*")) return through("*/");
  if (text.starts_with("R\"")) return through(fmt::format("){}\"", text.substr(2, text.find('(') - 2)));
  std::size_t length = 1;
  if (text[0] == '"' || text[0] == '\'') {
    while (length < text.size() && text[length] != text[0] && text[length] != '\n')
      length += text[length] == '\\' ? 2U : 1U;
    return length + 1;
  }
  if (is_word_character(text[0])) {
    const bool is_number = text[0] <= '9';
    while (length < text.size() && (is_word_character(text[length]) || (is_number && text[length] == '\''))) ++length;
    return length;
  }
  static constexpr std::string_view pairs[] = {"::", "->", "&&", "||", "==", "!=", "<=", ">=", "<<", ">>"};
  return std::ranges::count(pairs, text.substr(0, 2)) != 0 ? 2 : 1;
}

/// Returns the index of the last token before `at` that is inside at most `depth` pairs of brackets, or 0.
std::size_t last_at_depth(Tokens code, std::size_t at, int depth) {
  while (at > 0 && code[--at].depth > depth) {
  }
  return at;
}

bool opens_condition(Tokens code, std::size_t bracket) {
  return bracket > 0 && matches(code[bracket - 1].text, "if for while switch");
}

bool is_call_of(Tokens code, std::size_t at, const SourceFile::Names& functions) {
  return at + 1 < code.size() && code[at + 1].text == "(" && functions.contains(code[at].text);
}

/// Returns true if C++ does not specify which of the calls at tokens `first` and `second` runs first. That depends on
/// the operator of lowest precedence between them.
bool are_unordered(Tokens code, std::size_t first, std::size_t second) {
  const int depth = std::ranges::min(code.subspan(first, second - first + 1), {}, &SourceFile::Token::depth).depth;
  std::set<std::string> between;
  for (std::size_t i = first; i < second; ++i) {
    if (code[i].text == ";" || code[i].text == "return") return false;
    if (code[i].depth != depth) continue;
    if (code[i].text == ")" && opens_condition(code, last_at_depth(code, i, depth))) return false;
    between.insert(code[i].text);
  }
  const auto has = [&](std::string_view operators) {
    return std::ranges::any_of(between, [&](const std::string& token) { return matches(token, operators); });
  };
  const std::size_t bracket = last_at_depth(code, first, depth - 1);
  if (has(",")) return code[bracket].text == "(" && !opens_condition(code, bracket);
  if (has("[=?:] && ||")) return false;
  return has("[|^&<>] [=!<>]=") || (!has("<< >>") && has("[-+*/%]"));
}

/// Returns the name of the lambda that contains token `at`, if it is defined as `NAME = [`.
std::string enclosing_lambda(Tokens code, std::size_t at) {
  for (int depth = code[at].depth; at >= 2; --at) {
    if (code[at].depth > depth) continue;
    if (code[at].text == ";") depth = code[at].depth - 1;
    if (code[at].text == "[" && code[at - 1].text == "=") return code[at - 2].text;
  }
  return "";
}

/// Returns true if token `at` is in a statement that logs or throws. Nondeterministic text is harmless there, because
/// it reaches neither the actor's state nor a reply.
bool is_diagnostic(Tokens code, std::size_t at) {
  while (at > 0 && !matches(code[at].text, "; log throw")) --at;
  return matches(code[at].text, "log throw");
}

const Rule* token_rule(Tokens code, std::size_t at) {
  if (matches(code[at].text, "__@(PRETTY_FUNCTION|FILE|LINE|DATE|TIME|TIMESTAMP|VERSION)__ source_location"))
    return &rules::compiler_text;
  if (at + 1 < code.size() && code[at + 1].text == "(") {
    if (matches(code[at].text, "signbit copysign?(f)")) return &rules::nan_sign;
    if (matches(code[at].text, "l?(l)@(round|rint)?(f) ilogb?(f)")) return &rules::unchecked_rounding;
  }
  if (code[at].text != "reinterpret_cast") return nullptr;
  while (at + 1 < code.size() && code[at + 1].text != ">") ++at;
  return matches(code[at].text, "?(u)int@(ptr|64)_t [iu]64 size_t long") ? &rules::address_order : nullptr;
}

}  // namespace

SourceFile::SourceFile(std::string_view text) {
  for (std::size_t at = 0; at < text.size(); at += lines_.back().size() + 1)
    lines_.emplace_back(text.substr(at, text.find('\n', at) - at));
  std::uint32_t number = 1;
  for (int depth = 0; !text.empty();) {
    const std::string_view token = text.substr(0, token_length(text));
    if (std::string_view(")]}").contains(token[0])) --depth;
    if (token[0] > ' ' && !token.starts_with("//") && !token.starts_with("/*"))
      tokens_.push_back({std::string(token), number, depth});
    if (std::string_view("([{").contains(token[0])) ++depth;
    number += static_cast<std::uint32_t>(std::ranges::count(token, '\n'));
    text.remove_prefix(token.size());
  }
}

std::string_view SourceFile::line(std::uint32_t number) const {
  if (number == 0 || number > lines_.size()) return "";
  const std::string_view text = lines_[number - 1];
  return text.substr(std::min(text.find_first_not_of(" \t"), text.size()));
}

std::string SourceFile::acceptance(std::uint32_t number, std::string_view rule) const {
  const std::string marker = fmt::format("// lockstep-lint: allow {}:", rule);
  for (std::uint32_t at = number; at == number || line(at).starts_with("//"); --at) {
    const std::string_view text = line(at);
    if (!text.contains(marker)) continue;
    return std::string(
        text.substr(std::min(text.find_first_not_of(" \r", text.find(marker) + marker.size()), text.size())));
  }
  return "";
}

std::span<const SourceFile::Token> SourceFile::function_at(std::uint32_t first_line) const {
  const auto begin = std::ranges::lower_bound(tokens_, first_line, {}, &Token::line);
  // The function ends at its closing brace. A `}` that is followed by `,` or `{` only ends a member initialiser.
  const auto end = std::adjacent_find(begin, tokens_.end(), [&](const Token& token, const Token& next) {
    if (token.depth != begin->depth) return token.depth < begin->depth;
    return token.text == ";" || (token.text == "}" && next.text != "," && next.text != "{");
  });
  return {begin, end};
}

bool SourceFile::calls(std::uint32_t first_line, const Names& functions) const {
  const Tokens code = function_at(first_line);
  for (std::size_t at = 0; at < code.size(); ++at) {
    if (is_call_of(code, at, functions)) return true;
  }
  return false;
}

std::vector<SourceFile::Violation> SourceFile::check(std::uint32_t first_line, Names draws) const {
  std::vector<Violation> found;
  const Tokens code = function_at(first_line);
  std::size_t last_draw = 0;
  for (std::size_t at = 0; at < code.size(); ++at) {
    if (const Rule* rule = token_rule(code, at); rule != nullptr && !is_diagnostic(code, at))
      found.push_back({rule, code[at].text, code[at].line});
    if (!is_call_of(code, at, draws)) continue;
    if (last_draw != 0 && are_unordered(code, last_draw, at))
      found.push_back({&rules::argument_order, fmt::format("{}() and {}()", code[last_draw].text, code[at].text),
                       code[last_draw].line});
    draws.insert(enclosing_lambda(code, at));
    last_draw = at;
  }
  return found;
}

}  // namespace lockstep::lint
