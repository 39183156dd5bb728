//! The reducers of GROUPBY. Each has a state that takes rows one at a time, and can be merged with that of another node.

use bincode::{Decode, Encode};

use super::distinct::Distinct;
use super::sum::ExactSum;
use crate::arguments::{invalid, non_negative, upper, without_at, Arguments};
use crate::cell::Cell;
use crate::definition::named;
use crate::Result;

#[derive(Clone, Copy, PartialEq)]
pub enum Function {
    Count,
    CountDistinct,
    Sum,
    Average,
    Min,
    Max,
    Deviation,
    Quantile(f64),
    ToList,
    FirstValue { is_descending: bool },
}

const FUNCTIONS: [(&str, Function); 10] = [
    ("COUNT", Function::Count),
    ("COUNT_DISTINCT", Function::CountDistinct),
    ("SUM", Function::Sum),
    ("AVG", Function::Average),
    ("MIN", Function::Min),
    ("MAX", Function::Max),
    ("STDDEV", Function::Deviation),
    ("QUANTILE", Function::Quantile(0.0)),
    ("TOLIST", Function::ToList),
    (
        "FIRST_VALUE",
        Function::FirstValue {
            is_descending: false,
        },
    ),
];

/// A reducer as it was given.
pub struct ReducerText<'a> {
    pub function: Function,
    /// The value, and for FIRST_VALUE the property after BY.
    pub inputs: Vec<&'a [u8]>,
    pub name: Vec<u8>,
}

pub struct Reducer {
    pub function: Function,
    pub inputs: Vec<usize>,
}

#[derive(Debug, Encode, Decode)]
pub enum State {
    /// A count, a minimum or a maximum.
    Number(f64),
    Moments(Box<Moments>),
    Numbers(Vec<f64>),
    Distinct(Distinct),
    First(Option<Box<First>>),
}

#[derive(Debug, Default, Encode, Decode)]
pub struct Moments {
    count: f64,
    sum: ExactSum,
    squares: ExactSum,
}

#[derive(Debug, Encode, Decode)]
pub struct First {
    by: Cell,
    key: Box<[u8]>,
    value: Cell,
}

impl<'a> ReducerText<'a> {
    /// What follows REDUCE.
    pub fn parse(args: &mut Arguments<'a>) -> Result<Self> {
        let word = args.value("REDUCE")?;
        let (mut function, given) = (
            named("reducer", &FUNCTIONS, word)?,
            args.counted("REDUCE", 4)?,
        );
        let mut list = Arguments(given);
        let mut inputs = Vec::from_iter(list.next().map(without_at));
        match &mut function {
            Function::Quantile(share) => {
                *share = non_negative("the quantile", list.value("QUANTILE")?)?;
                if *share > 1.0 {
                    return Err(invalid("Percentage must be between 0.0 and 1.0"));
                }
                // The resolution of Redis' estimate. This result is exact.
                list.next();
            }
            Function::FirstValue { is_descending } if list.takes("BY") => {
                inputs.push(without_at(list.value("BY")?));
                *is_descending = list.is_descending();
            }
            _ => {}
        }
        if inputs.is_empty() != (function == Function::Count) || list.next().is_some() {
            return Err(invalid(format!(
                "wrong number of arguments for reducer {}",
                upper(word)
            )));
        }
        let given = Vec::from_iter(given.iter().map(|it| without_at(it))).join(&b',');
        let generated = || {
            [b"__generated_alias", word, &given]
                .concat()
                .to_ascii_lowercase()
        };
        let name = args.option("AS")?.map_or_else(generated, <[u8]>::to_vec);
        Ok(Self {
            function,
            inputs,
            name,
        })
    }
}

impl Reducer {
    pub fn start(&self) -> State {
        match self.function {
            Function::Count => State::Number(0.0),
            Function::Min => State::Number(f64::INFINITY),
            Function::Max => State::Number(f64::NEG_INFINITY),
            Function::Sum | Function::Average | Function::Deviation => {
                State::Moments(Box::default())
            }
            Function::Quantile(_) => State::Numbers(Vec::new()),
            Function::CountDistinct | Function::ToList => State::Distinct(Distinct::EMPTY),
            Function::FirstValue { .. } => State::First(None),
        }
    }

    /// The memory of a state, without the values that it collects.
    pub fn state_bytes(&self) -> usize {
        // A sum rarely has more terms than fit into its first allocation.
        const TERMS_BYTES: usize = 4 * size_of::<f64>();
        size_of::<State>()
            + match self.function {
                Function::Sum | Function::Average => size_of::<Moments>() + TERMS_BYTES,
                Function::Deviation => size_of::<Moments>() + 2 * TERMS_BYTES,
                _ => 0,
            }
    }

    /// Rows count as ordered by `key`, and then as they are added. Returns the bytes by which the state has grown or shrunk.
    pub fn add(&self, state: &mut State, row: &[Cell], key: &[u8]) -> isize {
        let input = |at: usize| self.inputs.get(at).map_or(&Cell::Null, |it| &row[*it]);
        let values = input(0).elements().iter().filter(|it| !it.is_absent());
        let numbers = values.clone().filter_map(Cell::number);
        match state {
            State::Number(count) if self.function == Function::Count => *count += 1.0,
            State::Number(best) => *best = numbers.fold(*best, |a, b| self.combined(a, b)),
            State::Moments(moments) => {
                for number in numbers {
                    moments.count += 1.0;
                    moments.sum.add(number);
                    if self.function == Function::Deviation {
                        moments.squares.add_product(number, number);
                    }
                }
            }
            State::Numbers(all) => {
                let before = all.capacity();
                all.extend(numbers);
                return ((all.capacity() - before) * size_of::<f64>()) as isize;
            }
            State::Distinct(set) => {
                let new = values.filter(|it| !set.contains(it) && set.insert(it.canonical()));
                return new.map(Distinct::bytes_of).sum::<usize>() as isize;
            }
            State::First(first) if self.precedes(input(1), key, first.as_deref()) => {
                let new = Box::new(First {
                    by: input(1).clone(),
                    key: key.into(),
                    value: input(0).clone(),
                });
                return new.bytes() - first.replace(new).map_or(0, |it| it.bytes());
            }
            State::First(_) => {}
        }
        0
    }

    /// Returns the memory that this frees.
    pub fn merge(&self, state: &mut State, other: State) -> usize {
        match (state, other) {
            (State::Number(a), State::Number(b)) => *a = self.combined(*a, b),
            (State::Moments(all), State::Moments(more)) => {
                all.count += more.count;
                more.sum.terms().for_each(|it| all.sum.add(it));
                more.squares.terms().for_each(|it| all.squares.add(it));
            }
            (State::Numbers(all), State::Numbers(more)) => all.extend(more),
            (State::Distinct(all), State::Distinct(more)) => {
                let freed = more.into_values().into_iter().map(|it| {
                    let bytes = Distinct::bytes_of(&it);
                    if all.insert(it) {
                        0
                    } else {
                        bytes
                    }
                });
                return freed.sum();
            }
            (State::First(first), State::First(Some(other))) => {
                let dropped = match self.precedes(&other.by, &other.key, first.as_deref()) {
                    true => first.replace(other),
                    false => Some(other),
                };
                return dropped.map_or(0, |it| it.bytes().unsigned_abs());
            }
            _ => {}
        }
        0
    }

    pub fn finish(&self, state: State) -> Cell {
        Cell::Number(match (state, self.function) {
            (State::Number(number), _) => number,
            (State::Moments(it), Function::Sum) => it.sum.rounded(),
            (State::Moments(it), Function::Average) => it.sum.rounded() / it.count,
            (State::Moments(it), _) => deviation(it.count, &it.sum, &it.squares),
            (State::Numbers(mut all), Function::Quantile(share)) if !all.is_empty() => {
                let rank = ((share * all.len() as f64).ceil() as usize).clamp(1, all.len());
                *all.select_nth_unstable_by(rank - 1, f64::total_cmp).1
            }
            (State::Numbers(_), _) => f64::NAN,
            (State::Distinct(set), Function::ToList) => return Cell::List(set.into_values()),
            (State::Distinct(set), _) => set.count() as f64,
            (State::First(first), _) => {
                return first
                    .map(|it| it.value)
                    .filter(|it| !it.is_absent())
                    .unwrap_or(Cell::Null)
            }
        })
    }

    fn combined(&self, a: f64, b: f64) -> f64 {
        match self.function {
            Function::Min => a.min(b),
            Function::Max => a.max(b),
            _ => a + b,
        }
    }

    fn precedes(&self, by: &Cell, key: &[u8], first: Option<&First>) -> bool {
        let is_descending = self.function
            == Function::FirstValue {
                is_descending: true,
            };
        first.is_none_or(|it| {
            by.compare(&it.by, is_descending)
                .then_with(|| key.cmp(&it.key))
                .is_lt()
        })
    }
}

impl First {
    fn bytes(&self) -> isize {
        (self.by.bytes() + size_of_val(&self.key) + self.key.len() + self.value.bytes()) as isize
    }
}

/// Of a sample. The difference is exact, so large values with a small spread lose no digits.
fn deviation(count: f64, sum: &ExactSum, squares: &ExactSum) -> f64 {
    let mut spread = ExactSum::default();
    squares.terms().for_each(|it| spread.add_product(it, count));
    for term in sum.terms() {
        sum.terms().for_each(|it| spread.add_product(-term, it));
    }
    if count < 2.0 {
        0.0
    } else {
        (spread.rounded() / (count * (count - 1.0))).sqrt()
    }
}
