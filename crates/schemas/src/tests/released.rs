//! Tests that the normal forms of Avro and JSON schemas are the same as in earlier releases. Registries have stored
//! their hashes, so a changed form would give a registered schema a second id. Add new cases, but never edit old ones.

use super::with_imports;
use crate::Format::{Avro, Json};

#[test]
fn normal_forms_are_as_released() {
    for (format, text, canonical) in [
        (Avro, "\u{feff} {'type': 'int'}", "'int'"),
        (
            Avro,
            "{'type':'string','doc':'// d','name':'n'}",
            "{'doc':'// d','name':'n','type':'string'}",
        ),
        (Avro, "['null',{'type':'Money','x':1}]", "['null',{'type':'Money','x':1}]"),
        (
            Avro,
            "{'type':'record','name':'R','namespace':'db-1','doc':'','aliases':['Z','a.A','Z'],'fields':[{'name':'a','type':['null','R'],'order':'ascending','default':null,'aliases':[]},{'name':'b','type':'Money','order':'IGNORE','doc':null}]}",
            "{'aliases':['a.A','db-1.Z','db-1.Z'],'doc':'','fields':[{'default':null,'name':'a','type':['null','db-1.R']},{'doc':null,'name':'b','order':'IGNORE','type':'Money'}],'name':'db-1.R','type':'record'}",
        ),
        (
            Avro,
            "{'type':'error','name':'.E','fields':[{'name':'a','type':'double','default':1e2},{'name':'b','type':'float','default':0},{'name':'c','type':{'type':'enum','name':'K','namespace':'n','symbols':['B','A'],'default':'A'}}]}",
            "{'fields':[{'default':100.0,'name':'a','type':'double'},{'default':0,'name':'b','type':'float'},{'name':'c','type':{'default':'A','name':'n.K','symbols':['B','A'],'type':'enum'}}],'name':'E','type':'error'}",
        ),
        (
            Avro,
            "{'type':'map','values':{'type':'array','items':{'type':'bytes','logicalType':'decimal','precision':5,'scale':-2}}}",
            "{'type':'map','values':{'items':{'logicalType':'decimal','precision':5,'scale':-2,'type':'bytes'},'type':'array'}}",
        ),
        (Json, " true ", "true"),
        (
            Json,
            "{'title':'\\u00e9\\/\\n','enum':[1.0,1,1e2,12345678901234567890123],'required':['b','a'],'$comment':'c'}",
            "{'$comment':'c','enum':[1.0,1,100.0,1.2345678901234568e+22],'required':['b','a'],'title':'é/\\n'}",
        ),
        (
            Json,
            "{'properties':{'b':{'$ref':'Money'},'a':{}}}",
            "{'properties':{'a':{},'b':{'$ref':'Money'}}}",
        ),
    ] {
        let money = if format == Avro { "{'type':'fixed','name':'Money','size':4}" } else { "{}" };
        let schema = with_imports(format, text, &[("Money", money)]).unwrap();
        assert_eq!(schema.canonical, canonical.replace('\'', "\""));
    }
}
