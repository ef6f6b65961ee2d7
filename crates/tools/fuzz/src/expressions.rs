//! Generates CEL expressions that call every function with odd arguments.

use crate::fuzz::attempt;
use crate::values::{self, INTEGERS, QUANTITIES, TIMES, pick};
use expression::{Budget, Expression, Val};
use std::sync::Arc;
use stdx::Rng;

/// Each signature is `TARGET.name(ARGUMENTS)` or `name(ARGUMENTS)`, by the type of its result. A capital letter between
/// angle brackets stands for an expression of a type.
const SIGNATURES: [(char, &str); 12] = [
    (
        'S',
        "<S>.charAt(<I>) <S>.lowerAscii() <S>.upperAscii() <S>.replace(<S>,<S>) <S>.replace(<S>,<S>,<I>) <S>.substring(<I>) \
           <S>.substring(<I>,<I>) <S>.trim() <S>.reverse() <S>.find(<S>) <F>.format([<A>]) <F>.format([<D>,<I>]) <L>.join() <L>.join(<S>) \
           string(<A>) strings.quote(<S>) base64.encode(bytes(<S>)) jsonpatch.escapeKey(<S>) url(<S>).getHost() url(<S>).getHostname() \
           url(<S>).getPort() url(<S>).getScheme() url(<S>).getEscapedPath() string(cidr(<S>).masked()) string(cidr(<S>).ip()) <S>+<S>",
    ),
    (
        'I',
        "<S>.indexOf(<S>) <S>.indexOf(<S>,<I>) <S>.lastIndexOf(<S>) <S>.lastIndexOf(<S>,<I>) <L>.indexOf(<A>) size(<A>) int(<A>) \
           math.abs(<I>) math.sign(<I>) math.bitAnd(<I>,<I>) math.bitOr(<I>,<I>) math.bitXor(<I>,<I>) math.bitNot(<I>) \
           math.bitShiftLeft(<I>,<I>) math.bitShiftRight(<I>,<I>) <Q>.asInteger() <Q>.sign() <Q>.compareTo(<Q>) semver(<S>).major() \
           semver(<S>,true).minor() semver(<S>).patch() ip(<S>).family() cidr(<S>).prefixLength() <T>.getDate() <T>.getDayOfMonth() \
           <T>.getDayOfWeek() <T>.getDayOfYear() <T>.getFullYear() <T>.getMonth() <T>.getHours() <T>.getHours(<S>) <T>.getMinutes() \
           <T>.getSeconds() <T>.getMilliseconds() <U>.getHours() <U>.getMilliseconds() <I>+<I> <I>-<I> <I>*<I> <I>/<I> <I>%<I> (-<I>)",
    ),
    (
        'D',
        "double(<A>) math.ceil(<D>) math.floor(<D>) math.round(<D>) math.trunc(<D>) math.sqrt(<A>) <Q>.asApproximateFloat() <D>/<D> <D>*<D>",
    ),
    (
        'B',
        "<S>.contains(<S>) <S>.startsWith(<S>) <S>.endsWith(<S>) <S>.matches(<S>) isURL(<S>) isIP(<S>) isIPv4(<S>) isIPv6(<S>) isCIDR(<S>) \
           isCIDRv4(<S>) isCIDRv6(<S>) isQuantity(<S>) isSemver(<S>) isSemver(<S>,true) ip.isCanonical(<S>) ip(<S>).isLoopback() \
           ip(<S>).isGlobalUnicast() ip(<S>).isUnspecified() ip(<S>).isLinkLocalUnicast() ip(<S>).isLinkLocalMulticast() \
           cidr(<S>).containsIP(<S>) cidr(<S>).containsCIDR(<S>) <Q>.isInteger() <Q>.isLessThan(<Q>) <Q>.isGreaterThan(<Q>) <L>.isSorted() \
           sets.contains(<L>,<L>) sets.equivalent(<L>,<L>) sets.intersects(<L>,<L>) math.isNaN(<A>) math.isInf(<A>) math.isFinite(<A>) \
           (<A>==<A>) (<A><<A>) (<A>~in~<L>) <L>.all(x,<B>) <L>.exists(i,x,<B>) has(<M>.a) <N>.validate(<S>).hasValue()",
    ),
    (
        'L',
        "<S>.split(<S>) <S>.split(<S>,<I>) <S>.findAll(<S>) <S>.findAll(<S>,<I>) <L>.distinct() <L>.flatten() <L>.flatten(<I>) <L>.reverse() \
           <L>.slice(<I>,<I>) <L>.sort() <L>.sortBy(x,x) lists.range(<I>) [<A>,<A>] [<I>,<I>] [<U>,<U>] [<T>,<T>] <L>+<L> <L>.map(x,<A>)",
    ),
    (
        'A',
        "<L>.sum() <L>.min() <L>.max() <L>.first() <L>.last() <L>[<I>] <M>[<A>] min(<A>,<A>) max(<L>) math.greatest(<A>,<A>) \
           math.least(<L>) math.abs(<A>) uint(<A>) bytes(<A>) base64.decode(<S>) optional.ofNonZeroValue(<A>) <A>+<A> <A>-<A> <A>*<A> \
           <A>%<A> (-<A>) type(<A>)",
    ),
    ('Q', "quantity(<S>) <Q>.add(<Q>) <Q>.sub(<Q>) <Q>.add(<I>) <Q>.sub(<I>)"),
    ('T', "timestamp(<S>) (<T>+<U>) (<T>-<U>) (<U>+<T>)"),
    ('U', "duration(<S>) (<U>+<U>) (<U>-<U>) (<T>-<T>)"),
    ('M', "{<A>:<A>} url(<S>).getQuery() <M>.transformMap(k,v,<A>)"),
    (
        'N',
        "format.named(<S>).value() format.byte() format.date() format.datetime() format.dns1035Label() format.dns1035LabelPrefix() \
           format.dns1123Label() format.dns1123LabelPrefix() format.dns1123Subdomain() format.dns1123SubdomainPrefix() \
           format.labelValue() format.qualifiedName() format.uri() format.uuid()",
    ),
    ('F', "'%s' '%d' '%f' '%.70000f' '%.1000e' '%.0f%x' '%b%o' '%X' '%' '%.é' '%e'"),
];

const DURATIONS: [&str; 6] = ["1s", "-1ns", "2562047h", "-2562047h47m16.854775808s", "99999999999999999999h", "1e308h"];
const DOUBLES: [f64; 8] = [0.0, -1.5, 1.5, f64::MAX, f64::MIN_POSITIVE, f64::NAN, f64::INFINITY, 9.3e18];

struct Generator {
    rng: Rng,
    /// The values of the variables `v0`, `v1` and so on. They stand for an object's data.
    values: Vec<Val>,
}

impl Generator {
    fn variable(&mut self, value: Val) -> String {
        self.values.push(value);
        format!("v{}", self.values.len() - 1)
    }

    fn scalar(&mut self, ty: char) -> Val {
        match ty {
            'I' => Val::Int(*pick(&mut self.rng, &INTEGERS)),
            'D' => Val::Float(*pick(&mut self.rng, &DOUBLES)),
            'B' => Val::Bool(self.rng.chance(1, 2)),
            'M' => expression::map([("a", Val::Null)]),
            'L' => {
                let types = *pick(&mut self.rng, &[['I', 'I'], ['D', 'D'], ['S', 'S'], ['I', 'D'], ['S', 'I']]);
                let items = (0..*pick(&mut self.rng, &[0, 1, 3, 40])).map(|i| self.scalar(types[i % 2]));
                Val::List(Arc::new(items.collect()))
            }
            _ => values::text(&mut self.rng).into(),
        }
    }

    fn leaf(&mut self, ty: char) -> Option<String> {
        let (function, texts): (&str, &[&str]) = match ty {
            'Q' => ("quantity", &QUANTITIES),
            'T' => ("timestamp", &TIMES),
            'U' => ("duration", &DURATIONS),
            'N' | 'F' => return None,
            _ => {
                let value = self.scalar(ty);
                return Some(self.variable(value));
            }
        };
        let text = (*pick(&mut self.rng, texts)).into();
        Some(format!("{function}({})", self.variable(text)))
    }

    fn expression(&mut self, mut ty: char, depth: u64) -> String {
        // Types are not checked, so any argument can have any type.
        if (ty == 'A' && (depth > 1 || self.rng.chance(2, 3))) || self.rng.chance(1, 15) {
            ty = *pick(&mut self.rng, &['S', 'I', 'D', 'B', 'L', 'Q', 'T', 'U', 'M']);
        }
        if self.rng.chance(depth, 2)
            && let Some(leaf) = self.leaf(ty)
        {
            return leaf;
        }
        let (_, signatures) = SIGNATURES.iter().find(|(result, _)| *result == ty).unwrap();
        let (mut rest, mut source) =
            (*pick(&mut self.rng, &Vec::from_iter(signatures.split_whitespace())), String::new());
        while let Some(end) = rest.find('>') {
            source.push_str(&rest[..end - 2]);
            source.push_str(&self.expression(rest.as_bytes()[end - 1].into(), depth + 1));
            rest = &rest[end + 1..];
        }
        (source + rest).replace('~', " ")
    }
}

/// Inserts or removes characters.
fn damage(source: &str, rng: &mut Rng) -> String {
    let mut characters: Vec<String> = source.chars().map(String::from).collect();
    for _ in 0..=rng.below(3) {
        let pieces = [
            "",
            "",
            "(",
            ")",
            "[",
            "]",
            "{",
            "}",
            ".",
            "?",
            ":",
            ",",
            "'",
            "\\",
            "é",
            "-",
            "!",
            "&&",
            " in ",
            "0x",
            "1e",
            "99999999999999999999",
            "b'\\xzz'",
            "'\\U99999999'",
            "1u",
        ];
        let at = rng.below(characters.len() as u64) as usize;
        characters[at] = pick(rng, &pieces).to_string();
    }
    characters.concat()
}

pub(crate) fn run(seed: u64) {
    let mut rng = Rng::new(seed);
    for i in 0..20 {
        let mut generator = Generator { rng: Rng::new(rng.next_u64()), values: Vec::new() };
        let ty = *pick(&mut rng, &['S', 'I', 'D', 'B', 'L', 'A']);
        let mut source = generator.expression(ty, 0);
        if i == 0 {
            source = damage(&source, &mut rng);
        }
        let names: Vec<String> = (0..generator.values.len()).map(|n| format!("v{n}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let variables: Vec<(&str, Val)> = names.iter().copied().zip(generator.values).collect();
        let evaluate = || {
            Expression::compile(&source, &names)
                .map(|compiled| compiled.evaluate(&variables, None, &mut Budget::default()))
        };
        attempt(|| format!("{source} with {variables:?}"), evaluate);
    }
    for format in ["date", "date-time", "duration"] {
        let text = values::text(&mut rng);
        attempt(|| format!("{text:?} as {format}"), || expression::formatted(format, &text));
    }
}
